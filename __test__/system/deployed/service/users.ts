// The whole workload: users in a busy room, users in quiet rooms, visitors, and those of browsing.ts.
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../../support/until.ts'
import { ACCOUNTS, type Api } from './api.ts'
import { Browsing } from './browsing.ts'
import { timeOfDay } from './counts.ts'
import { PresenceCheck } from './presence.ts'
import { Tab } from './tab.ts'

const VISITOR_ACCOUNTS = 40

/** Waits until a condition holds, or the time is over. The caller then counts what is missing. */
export async function settle(timeoutMs: number, isSettled: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + timeoutMs
  while (!(await isSettled()) && performance.now() < deadline) await sleep(250)
}

export class Users {
  readonly browsing: Browsing
  readonly #api: Api
  readonly tabs: Tab[]
  readonly #lobby: Tab[]
  readonly #quiet: Tab[]
  readonly #presence: PresenceCheck
  readonly #visitorAccounts: string[]
  readonly #pending = new Set<Promise<unknown>>()
  readonly #timers: NodeJS.Timeout[] = []
  #messages = 0

  /** Logs in `count` users for the busy room and as many for quiet rooms. They stay for the whole run. */
  static async connect(api: Api, count = 12): Promise<Users> {
    const accounts = Array.from({ length: ACCOUNTS }, (_, index) => `user-${index}`)
    const sessions: [string, string][] = []
    for (const name of accounts.splice(0, 2 * count))
      sessions.push([name, (await api.logIn(name)) ?? assert.fail(api.counts.examples.join('\n'))])
    // With no requests in between, the load balancer spreads the tabs evenly.
    const tabs: Tab[] = []
    for (const [name, cookie] of sessions) {
      const tab = new Tab(api, name, cookie, tabs.length < count)
      tabs.push(tab)
      await until(() => tab.isWelcomed)
    }
    return new Users(api, tabs, accounts)
  }

  private constructor(api: Api, tabs: Tab[], accounts: string[]) {
    this.#api = api
    this.tabs = tabs
    this.#lobby = tabs.filter(({ room }) => room === 'busy room')
    this.#quiet = tabs.filter(({ room }) => room === 'quiet rooms')
    this.#visitorAccounts = accounts.splice(0, VISITOR_ACCOUNTS)
    this.browsing = new Browsing(api, pick(tabs, 0).cookie, accounts)
    this.#presence = new PresenceCheck(api.counts, api.patience)
    for (const tab of this.#lobby) {
      this.#presence.set(tab.name, true)
      for (const event of ['people', 'changes']) tab.socket.on(event, () => this.#presence.check(tab))
    }
    // A rare message would seldom meet a reconnect by chance.
    for (const tab of this.#quiet) tab.socket.on('disconnect', () => this.#track(this.#send([tab], tab.name)))
  }

  /** Starts each action at a fixed rate, up to `actionsMax` at a time. */
  start(): void {
    const every = (ms: number, action: (turn: number) => unknown) => {
      let turn = 0
      const act = () => {
        if (this.#pending.size < this.#api.patience.actionsMax) this.#track(Promise.resolve(action(turn++)))
      }
      this.#timers.push(setInterval(act, ms))
    }
    // The intervals are primes, so that no action keeps meeting the same server of the round robin.
    every(101, () => this.sendToLobby())
    every(4_999, (turn) => this.sendToQuietUser(turn))
    every(1_999, () => this.#visit())
    every(251, (turn) => this.#api.checkLogin(pick(this.tabs, turn).name, pick(this.tabs, turn).cookie))
    every(499, () => this.browsing.logInAndOut())
    every(127, () => this.browsing.guess())
    every(503, () => this.browsing.editPage())
    every(97, () => this.browsing.readPage())
    every(997, () => this.browsing.toggleFlag())
    every(241, () => this.#checkPresence())
  }

  sendToLobby(): Promise<void> {
    return this.#send(this.#lobby)
  }

  sendToQuietUser(turn: number): Promise<void> {
    const tab = pick(this.#quiet, turn)
    return this.#send([tab], tab.name)
  }

  /** Stops the actions, waits for outstanding messages and presence changes, and counts the missing ones. */
  async finish(timeoutMs = this.#api.patience.timeoutMs): Promise<void> {
    for (const timer of this.#timers) clearInterval(timer)
    while (this.#pending.size > 0) await Promise.all(this.#pending)
    await settle(timeoutMs, () => {
      this.#checkPresence()
      return (
        this.tabs.every((tab) => tab.hasAllMessages) &&
        this.#lobby.every((tab) => this.#presence.isRight(tab))
      )
    })
    this.#checkPresence(Infinity)
    for (const tab of this.tabs) tab.close()
  }

  async #send(receivers: Tab[], to?: string): Promise<void> {
    const text = `message ${this.#messages++} of ${timeOfDay()}`
    const { cookie } = pick(this.#lobby, this.#messages)
    if (await this.#api.request('POST', '/messages', { cookie, body: { to, text } }))
      for (const tab of receivers) tab.expect(text)
  }

  /** A user opens the lobby, stays until the others should have noticed, and closes it. */
  async #visit(): Promise<void> {
    const name = this.#visitorAccounts.shift() ?? assert.fail('all visitors hang')
    const cookie = await this.#api.logIn(name)
    if (cookie !== undefined) {
      const tab = new Tab(this.#api, name, cookie, true)
      this.#presence.set(name, true)
      await sleep(3_000)
      await settle(this.#api.patience.timeoutMs, () => this.#presence.isJudged(name, this.#lobby))
      if (!this.#presence.isJudged(name, this.#lobby))
        this.#api.counts.fault('wrong presence', `${name} never appeared`)
      tab.close()
      this.#presence.set(name, false)
    }
    this.#visitorAccounts.push(name)
  }

  #checkPresence(now?: number): void {
    for (const tab of this.#lobby) this.#presence.check(tab, now)
  }

  #track(action: Promise<unknown>): void {
    this.#pending.add(action)
    void action.then(() => this.#pending.delete(action))
  }
}

const pick = (tabs: Tab[], turn: number): Tab => tabs[turn % tabs.length] as Tab
