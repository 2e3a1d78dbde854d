// A server of `npm run bench -- presence`: opens and closes tabs, and says what it sees. Its parent calls it as it calls a member of the demo.
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster } from 'hearsay'
import { presence } from 'hearsay/presence'
import { answer } from '../../__test__/support/calls.mjs'
import { now } from '../processes.mjs'

let cluster
let online
/** The oldest first. */
const tabs = []
let closed = 0
const told = { joined: 0, left: 0 }
const roomOf = (person, rooms) => `room ${person % rooms}`
const open = (person, rooms) =>
  tabs.push(online.add(roomOf(person, rooms), `person ${person}`, { name: `Person ${person}` }))

answer({
  async start(options) {
    cluster = await Cluster.start(options)
    online = presence(cluster)
    await online.ready
    return { address: cluster.self.address }
  },
  async open({ from, count, rooms, aSecond }) {
    const began = performance.now()
    for (let i = 0; i < count; i++) {
      open(from + i, rooms)
      const early = (i * 1_000) / aSecond - (performance.now() - began)
      if (early > 5) await sleep(early)
    }
  },
  /** Opens and closes so many tabs a second; gives the processor's share in percent. */
  async change({ from, seconds, rooms, aSecond }) {
    const [began, before] = [performance.now(), process.cpuUsage()]
    for (let done = 0; done < seconds * aSecond; await sleep(5)) {
      for (const due = ((performance.now() - began) * aSecond) / 1_000; done < due; done++) {
        tabs[closed]?.remove()
        tabs[closed++] = undefined
        open(from + done, rooms)
      }
    }
    const { user, system } = process.cpuUsage(before)
    return (user + system) / 10 / (performance.now() - began)
  },
  /** The people in all rooms. */
  people({ rooms }) {
    let people = 0
    for (let i = 0; i < rooms; i++) people += online.count(roomOf(i, rooms))
    return people
  },
  add({ room, id }) {
    online.add(room, id)
    return now()
  },
  async sees({ room, id }) {
    while (!online.get(room, id)?.tabs) await sleep(1)
    return now()
  },
  async misses({ room, id }) {
    while (online.get(room, id)?.tabs) await sleep(1)
    return now()
  },
  watch({ rooms }) {
    for (let i = 0; i < rooms; i++) {
      online.watch(roomOf(i, rooms), ({ joined, left }) => {
        told.joined += joined.length
        told.left += left.length
      })
    }
  },
  told: () => told,
  heap() {
    globalThis.gc()
    return process.memoryUsage().heapUsed
  },
  sent: () => cluster.metrics().traffic.bytesSent + cluster.metrics().messages.bytesSent,
  leave: () => cluster.leave(),
  stop: () => cluster.stop(),
})
