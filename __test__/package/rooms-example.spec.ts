// The example `rooms`. It is copied out of the repository and compiled there.
import { execFile, spawn } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { TestCluster } from '../../ts/testing.ts'
import { copyExample, load, root } from '../support/example-copy.ts'
import { freeAddress, freePort } from '../support/ports.mjs'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const node = (...args: string[]) => promisify(execFile)(process.execPath, args, { timeout: 290_000 })
const { createTestCluster } = await load(root, 'dist/testing.js')
const copy = copyExample('rooms')

/** Members of the built package, which the copy imports too. */
async function startMembers(t: ExecutionContext, count: number): Promise<TestCluster> {
  const tc = await createTestCluster(count, { failureDetector: { patienceMs: 30_000 } })
  t.teardown(() => tc.stopAll())
  return tc
}

test.serial('a rule that rejects a move runs once, and an idle room releases its lock', async (t) => {
  const { startRooms, MoveRejected } = await load(copy, 'dist/rooms.js')
  const [cluster] = (await startMembers(t, 1)).clusters
  let rejections = 0
  const checkMove = (_moves: string[], move: string) => {
    if (move === 'illegal') throw new Error(`rejection ${++rejections}`)
  }
  const rooms = await startRooms(cluster, checkMove, 200)
  await rooms.play('1', 'e4')
  await t.throwsAsync(rooms.play('1', 'illegal'), { instanceOf: MoveRejected, message: 'rejection 1' })
  await cluster?.lock('room/1', () => {}, { timeoutMs: 60_000 })
  t.deepEqual(await rooms.play('1', 'e5'), ['e4', 'e5'])

  await rooms.play('2', 'a'.repeat(600_000))
  await t.throwsAsync(rooms.play('2', 'b'.repeat(600_000)), { instanceOf: MoveRejected }, 'the room is full')
})

/** The health problems that servers print during a partition. */
const PROBLEMS = /^hearsay: .*\n/gm

// These tests mostly wait, so they run concurrently.
test('a copy of the example rooms serves requests', async (t) => {
  const seeds = [await freeAddress(), await freeAddress()]
  const ports = [await freePort(), await freePort()]
  for (const [index, port] of ports.entries()) {
    const env = { ...process.env, PORT: `${port}`, BIND: seeds[index], SEEDS: seeds.join(',') }
    const server = spawn(process.execPath, ['dist/server.js'], { cwd: copy, env, stdio: 'ignore' })
    t.teardown(() => void server.kill('SIGKILL'))
  }
  let response: Response | undefined
  for (const [index, move] of ['e4', 'e5'].entries()) {
    const send = async () => {
      const url = `http://127.0.0.1:${ports[index]}/?room=1&move=${move}`
      response = await fetch(url, { method: 'POST' }).catch(() => undefined)
      return response?.ok
    }
    await until(send, { everyMs: 200 })
  }
  t.deepEqual(await response?.json(), ['e4', 'e5'])
})

unix('the example rooms loses nothing in a join, a rolling restart, a partition and a kill', async (t) => {
  t.timeout(300_000)
  const { stdout, stderr } = await node(join(root, 'examples/rooms/main.mjs'))
  t.is(stderr.replace(PROBLEMS, ''), '')
  t.deepEqual(
    stdout.trim().split('\n'),
    ['join', 'rolling restart', 'partition', 'kill'].map((step) => `${step}: 0 moves lost, 0 applied twice`),
  )
})
