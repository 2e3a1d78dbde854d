// Written by scripts/build/generate.mjs from `kinds!` in crates/addon/src/events.rs.

import type { LogLevel } from '../common/log.ts'
import type { Member } from '../common/member.ts'
import type { PartitionHealed, RawAnswer, RawChange, RawMessage, Reader } from './reader.ts'

/** The name of an event about a member. */
export type MemberEventName =
  | 'memberJoined'
  | 'memberSuspected'
  | 'memberRefuted'
  | 'memberDied'
  | 'memberLeft'
  | 'memberUpdated'
  | 'memberRevived'

/** Names of the events about a member, by the kind that the addon gives them. */
export const MEMBER_EVENTS: Readonly<Partial<Record<number, MemberEventName>>> = {
  1: 'memberJoined',
  2: 'memberSuspected',
  3: 'memberRefuted',
  4: 'memberDied',
  5: 'memberLeft',
  6: 'memberUpdated',
  7: 'memberRevived',
}

/** An event that the addon reports, but for those about a member. */
export type PlainEvent =
  | { type: 'memberForgotten' }
  | { type: 'changed'; change: RawChange }
  | { type: 'partitionHealed'; healed: PartitionHealed }
  | { type: 'seedFailed'; seed: string; reason: string; isBeyondLoopback: boolean }
  | { type: 'joinEnded'; joined: boolean }
  | { type: 'nameConflict'; member: Member }
  | { type: 'rejoined'; dropped: number }
  | { type: 'clockOff'; offMs: number }
  | { type: 'leaveEnded' }
  | { type: 'lagged'; events: number; changes: number; messages: number; direct: number; overflowed: number }
  | { type: 'started' }
  | { type: 'startFailed'; code: string; message: string; option: string; isDirectoryLocked: boolean }
  | { type: 'failed'; reason: string }
  | { type: 'stopped' }
  | { type: 'broadcast'; message: RawMessage }
  | { type: 'mail'; message: RawMessage }
  | { type: 'mailEnded'; number: number; delivered: boolean; gone: boolean }
  | { type: 'query'; query: number; message: RawMessage }
  | { type: 'answer'; query: number; answer: RawAnswer }
  | { type: 'queryEnded'; query: number; silent: string[]; gone: string[] }
  | { type: 'confirmed'; waiter: number; count: number; of: number; missing: string[] }
  | { type: 'storage'; failure: string }
  | { type: 'flushed'; number: number; code: string; message: string }
  | { type: 'ready'; member: Member }
  | { type: 'otherCluster'; address: string; member: string }
  | { type: 'problems' }
  | { type: 'writesUnconfirmed'; writes: number; isIsolated: boolean }
  | { type: 'declaredDead'; member: Member }
  | { type: 'writesUnsaved'; changes: number }
  | { type: 'adopt'; stream: number; fd: number }
  | { type: 'drained' }
  | { type: 'addressChosen'; address: string; why: string }
  | { type: 'logged'; level: LogLevel; message: string; facts: object }
  | { type: 'lockGranted'; request: number; token: number }
  | { type: 'lockLost'; request: number }
  | { type: 'lockRefused'; request: number; code: string; message: string; holder: string }
  | { type: 'updateAdvanced'; request: number }
  | { type: 'seedLookupDue' }
  | { type: 'loopbackRejected'; remote: string }

/** Reads an event of this kind; undefined for one that is unknown. */
export function readEvent(kind: number, reader: Reader): PlainEvent | undefined {
  switch (kind) {
    case 8:
      return { type: 'memberForgotten' }
    case 9:
      return { type: 'changed', change: reader.change() }
    case 10:
      return { type: 'partitionHealed', healed: reader.healed() }
    case 11:
      return {
        type: 'seedFailed',
        seed: reader.text(),
        reason: reader.text(),
        isBeyondLoopback: reader.flag(),
      }
    case 12:
      return { type: 'joinEnded', joined: reader.flag() }
    case 13:
      return { type: 'nameConflict', member: reader.member() }
    case 14:
      return { type: 'rejoined', dropped: reader.number() }
    case 15:
      return { type: 'clockOff', offMs: reader.number() }
    case 16:
      return { type: 'leaveEnded' }
    case 17:
      return {
        type: 'lagged',
        events: reader.number(),
        changes: reader.number(),
        messages: reader.number(),
        direct: reader.number(),
        overflowed: reader.number(),
      }
    case 18:
      return { type: 'started' }
    case 19:
      return {
        type: 'startFailed',
        code: reader.text(),
        message: reader.text(),
        option: reader.text(),
        isDirectoryLocked: reader.flag(),
      }
    case 20:
      return { type: 'failed', reason: reader.text() }
    case 21:
      return { type: 'stopped' }
    case 22:
      return { type: 'broadcast', message: reader.message() }
    case 23:
      return { type: 'mail', message: reader.message() }
    case 24:
      return { type: 'mailEnded', number: reader.number(), delivered: reader.flag(), gone: reader.flag() }
    case 25:
      return { type: 'query', query: reader.number(), message: reader.message() }
    case 26:
      return { type: 'answer', query: reader.number(), answer: reader.answer() }
    case 27:
      return { type: 'queryEnded', query: reader.number(), silent: reader.names(), gone: reader.names() }
    case 28:
      return {
        type: 'confirmed',
        waiter: reader.number(),
        count: reader.number(),
        of: reader.number(),
        missing: reader.names(),
      }
    case 29:
      return { type: 'storage', failure: reader.text() }
    case 30:
      return { type: 'flushed', number: reader.number(), code: reader.text(), message: reader.text() }
    case 31:
      return { type: 'ready', member: reader.member() }
    case 32:
      return { type: 'otherCluster', address: reader.text(), member: reader.text() }
    case 33:
      return { type: 'problems' }
    case 34:
      return { type: 'writesUnconfirmed', writes: reader.number(), isIsolated: reader.flag() }
    case 35:
      return { type: 'declaredDead', member: reader.member() }
    case 36:
      return { type: 'writesUnsaved', changes: reader.number() }
    case 40:
      return { type: 'adopt', stream: reader.number(), fd: reader.number() }
    case 41:
      return { type: 'drained' }
    case 44:
      return { type: 'addressChosen', address: reader.text(), why: reader.text() }
    case 50:
      return { type: 'logged', level: reader.level(), message: reader.text(), facts: reader.json() }
    case 60:
      return { type: 'lockGranted', request: reader.number(), token: reader.number() }
    case 61:
      return { type: 'lockLost', request: reader.number() }
    case 62:
      return {
        type: 'lockRefused',
        request: reader.number(),
        code: reader.text(),
        message: reader.text(),
        holder: reader.text(),
      }
    case 63:
      return { type: 'updateAdvanced', request: reader.number() }
    case 64:
      return { type: 'seedLookupDue' }
    case 65:
      return { type: 'loopbackRejected', remote: reader.text() }
    default:
      return undefined
  }
}
