import { once } from 'node:events'
import { type IncomingMessage, request } from 'node:http'
import { text } from 'node:stream/consumers'

/** Requests a URL on a new connection, as the kubelet does. Rejects unless the status is 200. */
export async function get(url: string, timeoutMs: number): Promise<string> {
  const sent = request(url, { agent: false, signal: AbortSignal.timeout(timeoutMs) }).end()
  // An error after the response has begun also fails the read of its body.
  sent.on('error', () => {})
  const [response] = (await once(sent, 'response')) as [IncomingMessage]
  const body = await text(response)
  if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}: ${body}`)
  return body
}
