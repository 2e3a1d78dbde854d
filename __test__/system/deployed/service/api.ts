import { type IncomingMessage, request } from 'node:http'
import { text as readText } from 'node:stream/consumers'
import type { Counts } from './counts.ts'

/** The database has the accounts `user-0`, `user-1` and so on. */
export const ACCOUNTS = 200
export const PASSWORD = 'correct'

/** How long users wait, in milliseconds. */
export interface Patience {
  /** A longer request is slow. */
  slowMs: number
  /** A longer request fails. This is also the final wait for messages, presence and jobs. */
  timeoutMs: number
  /** After this time, a user who entered the lobby must be listed. */
  joinMs: number
  /** After this time, a user who left must be gone. It includes the service's grace period of 5 s. */
  leaveMs: number
  /** Requests that start this long after a split must neither fail nor be slow. */
  splitMs: number
  /** This long after the heal, the servers must agree and be healthy. */
  healMs: number
  /** No action starts while this many are unfinished. A fixed rate would overload a machine that is short of CPU. */
  actionsMax: number
}

export const TIMED: Patience = {
  slowMs: 500,
  timeoutMs: 10_000,
  joinMs: 3_000,
  leaveMs: 8_000,
  splitMs: 15_000,
  healMs: 10_000,
  actionsMax: Infinity,
}
export const UNTIMED: Patience = {
  slowMs: Infinity,
  timeoutMs: 60_000,
  joinMs: Infinity,
  leaveMs: Infinity,
  splitMs: 60_000,
  healMs: 60_000,
  actionsMax: 6,
}

interface Reply {
  status: number
  cookie: string | undefined
  body: { name?: string; version?: number; enabled?: boolean }
}

/** An HTTP client of the service that never retries. */
export class Api {
  readonly url: string
  readonly counts: Counts
  readonly patience: Patience

  constructor(url: string, counts: Counts, patience: Patience) {
    this.url = url
    this.counts = counts
    this.patience = patience
  }

  /** Returns a reply with an expected status. Any other outcome is counted, and returns undefined. */
  async request(
    method: string,
    path: string,
    { cookie, body, expect = [200, 204] }: { cookie?: string; body?: object; expect?: number[] } = {},
  ): Promise<Reply | undefined> {
    const { counts, patience } = this
    const start = performance.now()
    counts.add('requests')
    try {
      const options = {
        method,
        headers: { 'content-type': 'application/json', ...(cookie && { cookie }) },
        signal: AbortSignal.timeout(patience.timeoutMs),
      }
      // `fetch` would take more CPU time from the servers.
      const response = await new Promise<IncomingMessage>((resolve, reject) =>
        request(this.url + path, options, resolve)
          .on('error', reject)
          .end(JSON.stringify(body)),
      )
      const { statusCode: status = 0, headers } = response
      const text = await readText(response)
      if (!expect.includes(status)) {
        const fault = status === 401 ? 'lost logins' : status === 429 ? 'wrong limits' : 'failed requests'
        counts.requestFault(fault, start, `${method} ${path}: status ${status}`)
        return undefined
      }
      const ms = Math.round(performance.now() - start)
      if (ms > patience.slowMs) counts.requestFault('slow requests', start, `${method} ${path}: ${ms} ms`)
      return {
        status,
        cookie: headers['set-cookie']?.[0]?.split(';')[0],
        body: status === 200 ? JSON.parse(text) : {},
      }
    } catch (error) {
      counts.requestFault('failed requests', start, `${method} ${path}: ${(error as Error).cause ?? error}`)
      return undefined
    }
  }

  /** Logs in and follows the redirect. Returns the session's cookie, unless the login request failed. */
  async logIn(name: string): Promise<string | undefined> {
    const reply = await this.request('POST', '/login', { body: { name, password: PASSWORD }, expect: [303] })
    if (reply === undefined) return undefined
    const { cookie = '' } = reply
    await this.checkLogin(name, cookie)
    return cookie
  }

  async checkLogin(name: string, cookie: string): Promise<void> {
    const me = await this.request('GET', '/me', { cookie })
    if (me !== undefined && me.body.name !== name)
      this.counts.fault('lost logins', `${name} is ${me.body.name}`)
  }
}
