// A member whose process can use up its file descriptors.
import { closeSync, openSync } from 'node:fs'
import { attempt } from '../../ts/common/errors.ts'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

let cluster: Cluster
const files: number[] = []
const reported = new Set<string>()
const openFile = (): number | undefined => attempt(() => openSync('/dev/null', 'r'))

answer({
  async start(options: ClusterOptions) {
    cluster = await Cluster.start(options)
    cluster.on('problem', ({ code }) => reported.add(code))
    cluster.respond('ping', () => 'pong')
    await cluster.ready()
  },
  /** Takes all free descriptors, and returns their number. */
  openFiles() {
    for (let file = openFile(); file !== undefined; file = openFile()) files.push(file)
    return files.length
  },
  closeFiles() {
    for (const file of files.splice(0)) closeSync(file)
  },
  broadcast: (text: string) => void cluster.broadcast('news', text),
  set: (key: string, value: string) => void cluster.state.set(key, value),
  has: (key: string) => cluster.state.has(key),
  problems: () => cluster.health().problems,
  reported: () => [...reported],
})
