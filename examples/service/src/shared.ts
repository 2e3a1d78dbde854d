import type { Store as RateLimitStore } from 'express-rate-limit'
import type { Store as SessionStore } from 'express-session'
import type { ServerOptions } from 'socket.io'
import type { Page } from './database.js'

export interface PresenceChanges {
  joined: readonly { id: string }[]
  left: readonly string[]
}

/** What all servers of the wiki share. */
export interface Shared {
  isReady(): boolean
  sessions: SessionStore
  failedLogins: RateLimitStore
  pages: {
    get(id: string): Promise<Page | undefined>
    delete(id: string): Promise<unknown>
  }
  adapter: ServerOptions['adapter']
  online: {
    add(room: string, user: string): { remove(): void }
    list(room: string): readonly { id: string }[]
    watch(room: string, listener: (changes: PresenceChanges) => void): unknown
  }
  flags: {
    get(name: string): boolean | Promise<boolean>
    set(name: string, enabled: boolean): Promise<unknown>
  }
}
