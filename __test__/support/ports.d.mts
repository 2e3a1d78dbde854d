import type { Socket } from 'node:dgram'
import type { Server } from 'node:net'

export function holdPort(): Promise<{ port: number; server: Server; socket: Socket }>
export function freePort(): Promise<number>
export function freeAddress(): Promise<string>
