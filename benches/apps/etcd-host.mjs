// One etcd server, and a client of its own lock and election services. The etcd3 package has neither service, so the
// client uses the server's HTTP gateway.
import { setTimeout as sleep } from 'node:timers/promises'
import { startEtcdMember } from '../servers.mjs'

/** About as long as hearsay's lease. */
const LEASE_SECONDS = 5
const RENEW_MS = 1_000
/** As hearsay's `lead` waits before it is a candidate again. */
const CAMPAIGN_PAUSE_MS = 1_000

/** @type {(text: string) => string} */
const base64 = (text) => Buffer.from(text).toString('base64')

/**
 * @param {string} ip this host
 * @param {string[]} ips all hosts
 * @returns {Promise<import('./contender.mjs').Coordination>}
 */
export async function startEtcdHost(ip, ips) {
  const { port } = await startEtcdMember(ip, ips)
  /** @type {(path: string, body: object) => Promise<Record<string, unknown>>} */
  const post = async (path, body) => {
    const request = { method: 'POST', body: JSON.stringify(body) }
    const response = await fetch(`http://127.0.0.1:${port}/v3/${path}`, request)
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`)
    return response.json()
  }

  /**
   * Runs `work` with a new lease, because etcd lets the calls of one lease share a lock.
   *
   * @type {(work: (lease: unknown) => Promise<unknown>) => Promise<void>}
   */
  const withLease = async (work) => {
    const { ID } = await post('lease/grant', { TTL: LEASE_SECONDS })
    const renewal = setInterval(() => post('lease/keepalive', { ID }).catch(() => {}), RENEW_MS)
    try {
      await work(ID)
    } finally {
      clearInterval(renewal)
      // This also releases the lock or the leadership.
      await post('lease/revoke', { ID })
    }
  }

  return {
    lock: (work) => withLease((lease) => post('lock/lock', { name: base64('lock'), lease }).then(work)),
    async lead(work) {
      /** @type {(lease: unknown) => Promise<unknown>} */
      const campaign = (lease) => post('election/campaign', { name: base64('task'), lease }).then(work)
      for (; ; await sleep(CAMPAIGN_PAUSE_MS)) await withLease(campaign).catch(() => {})
    },
    set: (key, value) => post('kv/put', { key: base64(key), value: base64(value) }),
  }
}
