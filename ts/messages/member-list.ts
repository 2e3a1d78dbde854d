import { readMembers } from '../addon/packed.ts'
import type { Member } from '../common/member.ts'

/**
 * Returns a function that lists the members. It decodes them only if their packed form has changed, because
 * decoding 1,000 members takes milliseconds.
 */
export function memberListReader(readPacked: () => Buffer): () => readonly Member[] {
  let packed: Buffer | undefined
  let members: readonly Member[] = []
  return () => {
    const current = readPacked()
    if (!packed?.equals(current)) members = readMembers(current).map(freeze)
    packed = current
    return members
  }
}

/** `discover` returns these objects to every caller, so one caller's change would reach all others. */
function freeze(member: Member): Member {
  Object.freeze(member.tags)
  return Object.freeze(member)
}
