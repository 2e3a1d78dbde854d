// The calls of Consul's HTTP API that the benchmark needs.

/** Each server is registered as one service for each of these intervals. Consul's documentation uses the first. */
export const CHECK_INTERVALS = ['10s', '1s']
const CHECK_TIMEOUT = '1s'

/**
 * @param {string} url
 * @param {RequestInit} [options]
 */
async function call(url, options) {
  const response = await fetch(url, options)
  const text = await response.text()
  if (!response.ok) throw new Error(`Consul answered ${url} with ${response.status}: ${text}`)
  return { text, index: response.headers.get('x-consul-index') }
}

/**
 * Registers a server with HTTP checks. They pass from the start, so that their phase stays random.
 *
 * @param {string} consulUrl
 * @param {string} name
 * @param {number} port
 */
export async function register(consulUrl, name, port) {
  for (const interval of CHECK_INTERVALS) {
    const service = {
      ID: `${name}-${interval}`,
      Name: `orders-${interval}`,
      Meta: { name },
      Port: port,
      Check: {
        HTTP: `http://127.0.0.1:${port}/`,
        Interval: interval,
        Timeout: CHECK_TIMEOUT,
        Status: 'passing',
      },
    }
    await call(`${consulUrl}/v1/agent/service/register`, { method: 'PUT', body: JSON.stringify(service) })
  }
}

/**
 * @param {string} consulUrl
 * @param {string} name
 */
export async function deregister(consulUrl, name) {
  const urlOf = (interval) => `${consulUrl}/v1/agent/service/deregister/${name}-${interval}`
  await Promise.all(CHECK_INTERVALS.map((interval) => call(urlOf(interval), { method: 'PUT' })))
}

/**
 * Follows the passing servers with blocking queries, which Consul answers as soon as the list changes.
 *
 * @param {string} consulUrl
 * @param {string} interval
 * @param {AbortSignal} signal
 * @returns {() => string[]} returns their current names
 */
export function watchPassing(consulUrl, interval, signal) {
  let names = []
  const follow = async () => {
    for (let index = '0'; ;) {
      const found = await call(`${consulUrl}/v1/health/service/orders-${interval}?passing&index=${index}`, {
        signal,
      })
      names = JSON.parse(found.text).map(({ Service }) => Service.Meta.name)
      index = found.index
    }
  }
  follow().catch((error) => {
    if (!signal.aborted) throw error
  })
  return () => names
}
