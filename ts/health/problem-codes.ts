// `scripts/build/generate.mjs` copies this table into the manual.
/**
 * The stable code of a health problem.
 *
 * | code | meaning | what to do |
 * |---|---|---|
 * | `isolated` | This member has heard from no other member for several seconds. | Check the network and the firewall's UDP rules, or start the other members. |
 * | `seed-silent` | This member is alone, and a seed does not answer. | Start the seed, correct `seeds`, or open the port. |
 * | `awaiting-members` | Fewer than `bootstrapExpect` members have met. | Start the other members, or check `seeds` and the network. |
 * | `seed-unresolved` | This member is alone, and a seed does not resolve or is unreachable from `bind`. | Check DNS, `seeds` and `bind`. |
 * | `seeds-failing` | The seed function throws, times out or returns invalid addresses. | Check the function's data source. hearsay retries. |
 * | `seed-loops` | This member is alone, and a seed such as a virtual IP leads only back to itself. | Check the load balancer, and set `bootstrapExpect`. |
 * | `seeds-empty` | This member is alone, and the seed function returns no address. | Fix the function, unless this is the first member. |
 * | `udp-closed` | TCP reaches another process, but UDP does not. | Open the UDP port on both sides, and check `advertise`. |
 * | `tcp-closed` | Other members reach this member over UDP, but not over TCP. | Open this member's TCP port. |
 * | `tcp-unreachable` | Another member is reachable over UDP, but not over TCP. | Open that member's TCP port. |
 * | `member-unreachable` | A live member answers others, but not this member, whose updates and `spread` time out. | Check routes and firewall rules between the two hosts. |
 * | `idle-connections` | Many unauthenticated TCP connections are open. | Stop the connecting program, or restrict the port to members. |
 * | `out-of-descriptors` | A connection has failed at the limit of file descriptors. | Raise `ulimit -n`, or fix the leak of files or sockets. |
 * | `limit-reached` | An internal limit has rejected or dropped work within the last minute (docs/protocol/limits.md). | Spread the load, and look for a slow member. |
 * | `key-differs` | Another process uses different `keys`, or a seed uses a different `cluster` label. | Use the same keys and label everywhere. |
 * | `key-missing-here` | Only the other process has encryption keys. | Set `keys` on this member. |
 * | `key-missing-there` | This member has encryption keys, and another process has none. | Set `keys` on that process. |
 * | `label-differs` | Another process has a different `cluster` label. | Use one label per cluster, or correct `seeds`. |
 * | `clock-off` | A clock differs from the majority by over 10 s. Or it was ahead, and its writes are still rejected. | Synchronize the clock (docs/production/checklist.md#clocks). |
 * | `clocks-differ` | Two clocks differ by over 10 s, and no majority shows which is right. | Check both clocks. |
 * | `member-dead` | Another member died, or a seed did not return after a restart of all members. | Restore the network, or start that member or a replacement. |
 * | `member-blocked` | Another member's event loop has been blocked for at least 2 s. | Look for an endless loop or a long synchronous call there. |
 * | `messages-lost` | This member has missed broadcasts or direct messages, and has emitted `lagged`. | Reload what the messages keep up to date. Look for a blocked event loop or a partition. |
 * | `degraded` | A feature keeps timing out on other members, and continues with a weaker result. | Look for a blocked event loop, CPU overload or packet loss. |
 * | `roster-member-missing` | A member of a roster is not live, so its keys lack a replica and changes wait. | Restart it under its name, or remove it (docs/guides/roster.md). |
 * | `roster-copy-lost` | A member of a roster has lost its disk, and is not ready until its copy and the roster's change are complete. | Start any member of the roster that is down. Wait before you replace another disk. |
 * | `work-failing` | A leader function, a roster's `fill` or a responder keeps throwing. | Fix the error in `message`. |
 * | `work-stuck` | A leader function or a roster's `fill` still runs 30 s after its signal was aborted, or a `fill` has run for five minutes. | Pass the signal to its calls, and set timeouts. Restart a process that is hung. |
 * | `memory-low` | The container is close to its memory limit. | Give all members more memory, or delete state keys. |
 * | `overload` | Messages are dropped for lack of bandwidth or CPU time. | Send less, raise `bandwidth.bytesPerSecondMax`, or add CPU. |
 * | `event-loop-blocked` | An atomic update keeps waiting, because this member's event loop is blocked. | Add CPU, or move long computations to a worker thread. |
 * | `exit-refuted` | A member that counted as exited has answered, so a lock may have had two holders. | Remove only members that have stopped. Check for a service mesh (docs/production/kubernetes.md#service-meshes). |
 * | `no-lock-quorum` | No lock can be granted, because most voters, a seed or a former voter's directory is missing. | Bring them back, or run the command in `remedy` (docs/production/recovery.md). |
 * | `lock-writes-missing` | Lock calls have waited over 5 s for the writes of an earlier holder, which is named. | Check TCP and the bandwidth between both members. Stop the writer if several members name it. |
 * | `state-behind` | This member has not caught up with most of its peers for 30 s, so reads can be stale. | Fix other problems first. Then add CPU or bandwidth, or write less. |
 * | `high-latency` | The round trip to another member is over 450 ms, so calls may time out. | Check the network path and the CPU load. |
 * | `detection-delayed` | This member of a large cluster is short of CPU, and detects lost hosts later. | Add CPU, or check for throttling. |
 * | `quorum-at-risk` | The loss of one host or zone would stop locks and updates. | Run members on three hosts, or in three zones. |
 * | `profiles-differ` | Only some members have the profile `wan`. | Finish the rollout, or set the same `profile` on all members. |
 * | `voters-without-storage` | Only some voters have `storage`, so locks can need an operator after a crash. | Set `storage` or `locks: { voter: false }` on the named members. |
 * | `only-seed` | This member has no `storage` and is its only seed, which risks a split brain. | Set `storage` on all members, or list all servers in `seeds`. |
 * | `deployment-size-exceeded` | More members run than `deploymentSize` says, which risks a split brain. | Raise the option on all members, or replace it with `storage`. |
 * | `state-incomplete` | This member has only part of the state, and the member with the rest is unreachable. | Bring that member back, or remove it (docs/production/recovery.md#give-up-one-member). |
 * | `locks-not-bootstrapped` | Bootstrap is manual, and this member knows no running voters. | Repair the network if other members grant locks. Otherwise run `hearsay bootstrap-locks`. |
 * | `lock-groups-merged` | Two groups of voters granted locks independently, and have merged. | Check the data that locks protect (docs/production/quorum.md#split-brain). |
 * | `deletes-unverified` | After a long absence, this member accepted values that may have been deleted. | Check whether deleted keys have returned, and delete them again. |
 * | `entries-discarded` | This member had missed deletes, or has met an older cluster. | Check for missing values, and restore them (docs/production/backup.md#get-a-discarded-key-back). |
 * | `updates-waiting` | Updates wait for a missing member that may have newer values. | Bring it back, or remove it (docs/production/troubleshooting.md#updates-wait-after-a-restart). |
 * | `updates-lost` | Voters exited while this member was paused or partitioned, so it may have missed updates. | Check the data that `update` protects. Set `storage` on all members. |
 * | `update-value-missing` | Updates of a key time out, because no live member had room for its newest value. | Restart a member that has the value on disk, or replace the value with `set`. |
 * | `state-differs` | Two members' states still differ after a minute of repair. | On the member that lacks keys, check `limits`, move its storage directory away, and restart it. |
 * | `store-filling` | The state has reached 80% of a limit, or tombstones will fill it within a day. | Delete keys, use `shortTombstones`, or raise the limit on all members. |
 * | `store-full` | The state has reached a limit. | Delete keys, or raise the limit (docs/production/troubleshooting.md#the-state-is-full). |
 * | `writes-refused` | Another member has no room for this member's writes, so `spread` times out. | Give it more memory or the same `limits`, or delete keys. |
 * | `quota-reached` | A namespace has reached its quota. | Delete keys, or raise `quota` on all members. |
 * | `jobs-stopped` | This member has got no lock for 30 s, so it runs no claims or cron jobs. | Restore the quorum (docs/production/troubleshooting.md#no-lock-is-granted). |
 * | `counters-stalled` | Counters cannot write their additions, or lack the quorum to compact old entries. | Fix the cause in `message`. hearsay retries. |
 * | `limiter-full` | Rate limiters have evicted counts that had not expired. | Raise `keysMax`, or limit by a key that clients cannot choose. |
 * | `members-full` | The cluster has `limits.membersMax` live members. | Raise the limit on all members. |
 * | `storage-failing` | Disk writes fail, and the member continues in memory. | Fix the disk, or free space. Pending writes are then saved. |
 * | `stuck` | The native thread has made no progress for over 10 s. | Restart the process. |
 * | `not-running` | The member is leaving or has stopped. | Start a new member. |
 */
export type ProblemCode =
  | 'not-running'
  | 'stuck'
  | 'isolated'
  | 'seed-silent'
  | 'seed-unresolved'
  | 'seed-loops'
  | 'awaiting-members'
  | 'seeds-failing'
  | 'seeds-empty'
  | 'udp-closed'
  | 'tcp-closed'
  | 'tcp-unreachable'
  | 'member-unreachable'
  | 'idle-connections'
  | 'out-of-descriptors'
  | 'limit-reached'
  | 'key-differs'
  | 'key-missing-here'
  | 'key-missing-there'
  | 'label-differs'
  | 'clock-off'
  | 'clocks-differ'
  | 'member-dead'
  | 'member-blocked'
  | 'roster-member-missing'
  | 'roster-copy-lost'
  | 'messages-lost'
  | 'work-failing'
  | 'work-stuck'
  | 'degraded'
  | 'memory-low'
  | 'overload'
  | 'event-loop-blocked'
  | 'state-differs'
  | 'store-filling'
  | 'state-behind'
  | 'store-full'
  | 'writes-refused'
  | 'quota-reached'
  | 'limiter-full'
  | 'counters-stalled'
  | 'jobs-stopped'
  | 'members-full'
  | 'no-lock-quorum'
  | 'lock-writes-missing'
  | 'quorum-at-risk'
  | 'voters-without-storage'
  | 'only-seed'
  | 'profiles-differ'
  | 'deployment-size-exceeded'
  | 'high-latency'
  | 'detection-delayed'
  | 'state-incomplete'
  | 'locks-not-bootstrapped'
  | 'lock-groups-merged'
  | 'entries-discarded'
  | 'deletes-unverified'
  | 'updates-waiting'
  | 'updates-lost'
  | 'update-value-missing'
  | 'exit-refuted'
  | 'storage-failing'
