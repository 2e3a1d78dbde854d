import { io, type Socket } from 'socket.io-client'
import type { Api } from './api.ts'
import { timeOfDay } from './counts.ts'

/** Whether the service's own middleware has rejected the handshake. */
const isRejection = (error: Error & { description?: { message?: string } }): boolean =>
  error.description?.message === 'Unexpected server response: 400'

/** Whether a browser without a login is rejected before Socket.IO can send it anything. */
export async function rejectsAnonymousTab(url: string): Promise<boolean> {
  const socket = io(url, { transports: ['websocket'], forceNew: true, timeout: 100_000 })
  const isRejected = await new Promise<boolean>((resolve) =>
    socket.on('connect', () => resolve(false)).on('connect_error', (error) => resolve(isRejection(error))),
  )
  socket.disconnect()
  return isRejected
}

/** A user's browser tab, with Socket.IO's default reconnection. */
export class Tab {
  readonly name: string
  readonly cookie: string
  readonly room: 'busy room' | 'quiet rooms'
  readonly socket: Socket
  /** The users that the tab shows as online. */
  people = new Set<string>()
  isWelcomed = false
  readonly #api: Api
  readonly #connectedAt: string[] = []
  readonly #received = new Set<string>()
  readonly #awaited = new Set<string>()

  constructor(api: Api, name: string, cookie: string, lobby: boolean) {
    this.#api = api
    this.name = name
    this.cookie = cookie
    this.room = lobby ? 'busy room' : 'quiet rooms'
    const options = { transports: ['websocket'], timeout: api.patience.timeoutMs / 2, auth: { lobby } }
    this.socket = io(api.url, { ...options, forceNew: true, extraHeaders: { cookie } })
      .on('welcome', () => {
        this.isWelcomed = true
      })
      .on('message', ({ text }: { text: string }) => {
        if (this.#received.has(text)) api.counts.fault(`repeated messages, ${this.room}`, `${name}: ${text}`)
        this.#received.add(text)
        this.#awaited.delete(text)
      })
      .on('people', (all: { id: string }[]) => {
        this.people = new Set(all.map(({ id }) => id))
      })
      .on('changes', ({ joined, left }: { joined: { id: string }[]; left: string[] }) => {
        for (const { id } of joined) this.people.add(id)
        for (const id of left) this.people.delete(id)
      })
      .on('disconnect', (reason) => {
        if (reason === 'io server disconnect')
          api.counts.fault('lost logins', `${name}: the socket was rejected`)
      })
      .on('connect_error', (error) => {
        if (isRejection(error)) api.counts.fault('lost logins', `${name}: the handshake was rejected`)
      })
      .on('connect', () => {
        this.#connectedAt.push(timeOfDay())
        if (!this.isWelcomed) return
        api.counts.add('reconnects')
        if (!this.socket.recovered) api.counts.fault('reconnects without recovery', name)
      })
  }

  /** Records that the service has accepted a message for this tab. */
  expect(text: string): void {
    this.#api.counts.add(`messages, ${this.room}`)
    if (!this.#received.has(text)) this.#awaited.add(text)
  }

  get hasAllMessages(): boolean {
    return this.#awaited.size === 0
  }

  close(): void {
    this.socket.off().disconnect()
    for (const text of this.#awaited)
      this.#api.counts.fault(
        `lost messages, ${this.room}`,
        `${this.name}: ${text}; connected at ${this.#connectedAt}`,
      )
  }
}
