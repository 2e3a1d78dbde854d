import { COMMAND_TAG, DRAINING_TAG, hasTags, type Member } from '../../common/member.ts'
import type { RingOptions } from './options.ts'

/** Chooses the members of a ring from the live members. */
export type SelectMembers = (members: readonly Member[], options: RingOptions) => readonly Member[]

/** The members of `cluster.ring`. */
export const selectForApplication: SelectMembers = (members, { filter }) =>
  Object.keys(filter?.tags ?? {}).length > 0
    ? withoutDraining(members.filter((member) => hasTags(member, filter?.tags)))
    : withoutCommands(members)

/** If all members are draining, they keep their keys, because they still serve during their delay. */
function withoutDraining(members: readonly Member[]): readonly Member[] {
  const staying = members.filter(({ tags }) => !(DRAINING_TAG in tags))
  return staying.length > 0 ? staying : members
}

/** A cluster of agents has no other members, and its applications read the ring over HTTP. */
function withoutCommands(members: readonly Member[]): readonly Member[] {
  const applications = members.filter(({ tags }) => !(COMMAND_TAG in tags))
  return applications.length > 0 ? applications : members.filter(({ tags }) => tags[COMMAND_TAG] === 'agent')
}
