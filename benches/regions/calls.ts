// The calls that the benchmarks of regions and of cluster sizes measure, by their names in the tables.
import type { HostedMembers } from '../../__test__/system/regions/hosted.ts'

export type Call = (member: number, key: string) => Promise<unknown>

/** The calls in the order of their measurement. A logout and a delete use the keys of the call before. */
export const callsOf = (cluster: HostedMembers): Record<string, Call> => ({
  '`state.set` and `spread`': (member, key) => cluster.on(member, 'spread', `spread/${key}`),
  '`state.update`': (member, key) => cluster.on(member, 'update', key),
  '`lock`': (member, key) => cluster.on(member, 'lock', key),
  '`claim`': (member, key) => cluster.on(member, 'claim', key),
  '`broadcast` and `reached`': (member, key) => cluster.on(member, 'broadcast', key),
  '`query`': (member) => cluster.on(member, 'query'),
  '`request` to any member': (member) => cluster.on(member, 'requestAny'),
  "`request` with `prefer: 'near'`": (member) => cluster.on(member, 'requestNear'),
  'counter `add`': (member, key) => cluster.on(member, 'count', key),
  'cache miss': (member, key) => cluster.on(member, 'cacheGet', key),
  'cache delete': (member, key) => cluster.on(member, 'cacheDelete', key),
  login: (member, key) => cluster.on(member, 'login', key),
  logout: (member, key) => cluster.on(member, 'logout', key),
  'rate limit hit': (member, key) => cluster.on(member, 'hit', key),
  'Socket.IO `fetchSockets`': (member) => cluster.on(member, 'fetchSockets'),
})
