// Users who log in, guess passwords, and read and change pages and flags.
import type { Api } from './api.ts'

const PAGES = 5
/** The example's limit of failed logins. */
const GUESSES_ALLOWED = 5
const GUESSES_PER_ACCOUNT = 12
const GUESSERS = 20

interface Guesser {
  name: string
  attempts: number
  admitted: number
  /** Failed requests, which the limiter may or may not have counted. */
  unanswered: number
}

/** Each method is one action. A busy user is replaced by another, so that a stall does not reduce the load. */
export class Browsing {
  readonly #api: Api
  readonly #cookie: string
  readonly #accounts: string[]
  /** The newest acknowledged version of each page. */
  readonly #versions = new Map<string, number>()
  readonly #flags: { path: string; enabled: boolean }[] = []
  readonly #guessers: Guesser[] = []
  #names = 0
  #edits = 0
  #reads = 0

  /** `cookie` belongs to an admin, and no other user logs into `accounts`. */
  constructor(api: Api, cookie: string, accounts: string[]) {
    this.#api = api
    this.#cookie = cookie
    this.#accounts = accounts
  }

  async logInAndOut(): Promise<void> {
    const api = this.#api
    const name = this.#accounts.pop()
    if (name === undefined)
      return api.counts.fault('failed requests', 'the logins of all accounts failed or hang')
    const cookie = await api.logIn(name)
    // A failed login rightly counts towards its account's limit, so that account is not used again.
    if (cookie === undefined) return
    if (await api.request('POST', '/logout', { cookie })) {
      const me = await api.request('GET', '/me', { cookie, expect: [200, 401] })
      if (me?.status === 200) api.counts.fault('undone logouts', name)
    }
    this.#accounts.push(name)
  }

  /** Tries a wrong password. Several accounts are attacked in turn, so that each count must last. */
  async guess(guessers = GUESSERS): Promise<void> {
    const waiting = this.#guessers.length >= guessers ? this.#guessers.shift() : undefined
    const guesser = waiting ?? { name: `victim-${this.#names++}`, attempts: 0, admitted: 0, unanswered: 0 }
    const { name, admitted, unanswered } = guesser
    const reply = await this.#api.request('POST', '/login', {
      body: { name, password: 'wrong' },
      expect: [401, 429],
    })
    if (reply === undefined) guesser.unanswered++
    else if (
      reply.status === 401 ? guesser.admitted++ >= GUESSES_ALLOWED : admitted + unanswered < GUESSES_ALLOWED
    )
      this.#api.counts.fault('wrong limits', `${name}: status ${reply.status} after ${admitted} guesses`)
    if (++guesser.attempts < GUESSES_PER_ACCOUNT) this.#guessers.push(guesser)
  }

  async editPage(): Promise<void> {
    const path = `/pages/page-${this.#edits++ % PAGES}`
    const reply = await this.#api.request('PUT', path, {
      cookie: this.#cookie,
      body: { text: `edit ${this.#edits}` },
    })
    if (reply === undefined) return
    this.#versions.set(path, Math.max(Number(reply.body.version), this.#versions.get(path) ?? 0))
    await Promise.all([this.readPage(path), this.readPage(path)])
  }

  async readPage(path = `/pages/page-${this.#reads++ % PAGES}`): Promise<void> {
    const saved = this.#versions.get(path)
    // The page has not been created yet.
    if (saved === undefined) return
    const reply = await this.#api.request('GET', path)
    if (reply !== undefined && !(Number(reply.body.version) >= saved))
      this.#api.counts.fault('stale pages', `${path}: version ${reply.body.version} after ${saved}`)
  }

  async toggleFlag(): Promise<void> {
    const flag = this.#flags.shift() ?? { path: `/flags/flag-${this.#names++}`, enabled: false }
    const check = async () => {
      const reply = await this.#api.request('GET', flag.path)
      if (reply !== undefined && reply.body.enabled !== flag.enabled)
        this.#api.counts.fault('stale flags', flag.path)
    }
    await check()
    flag.enabled = !flag.enabled
    // A failed write can still take effect at any time, so its flag is not used again.
    if (
      !(await this.#api.request('PUT', flag.path, { cookie: this.#cookie, body: { enabled: flag.enabled } }))
    )
      return
    await Promise.all([check(), check()])
    this.#flags.push(flag)
  }
}
