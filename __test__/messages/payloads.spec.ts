import { setImmediate as turn } from 'node:timers/promises'
import test from 'ava'
import { createTestCluster } from '../../ts/testing.js'

/** Lengths around the limits by which payloads are copied in different ways, and longer ones that come in parts. */
const LENGTHS = [0, 1, 100, 4_095, 4_096, 10_000, 32_767, 32_768, 65_536, 300_000, 1_000_000]

/** Bytes that differ from place to place and from payload to payload. */
function payload(length: number, seed: number): Uint8Array {
  const bytes = new Uint8Array(length)
  for (let at = 0; at < length; at++) bytes[at] = (at * 31 + (at >> 8) + seed) & 0xff
  return bytes
}

for (const keys of [undefined, [Buffer.alloc(32, 1).toString('base64')]]) {
  test(`payloads of all lengths arrive whole ${keys ? 'with' : 'without'} keys, and later ones do not change them`, async (t) => {
    await using tc = await createTestCluster(2, { codec: 'bytes', ...(keys && { keys }) })
    const [one, two] = tc.clusters
    if (one === undefined || two === undefined) throw new Error('two members are missing')
    const heard: Uint8Array[] = []
    const asked: Uint8Array[] = []
    two.subscribe('t', (bytes) => heard.push(bytes as Uint8Array))
    two.respond('echo', (bytes) => {
      asked.push(bytes as Uint8Array)
      return bytes
    })
    const answers: Uint8Array[] = []
    for (let round = 0; round < 3; round++) {
      const waiting = LENGTHS.map((length, i) => {
        const bytes = payload(length, round * 100 + i)
        one.broadcast('t', bytes)
        return one.request(two.self.name, 'echo', bytes, { timeoutMs: 60_000 })
      })
      answers.push(...((await Promise.all(waiting)) as Uint8Array[]))
    }
    while (heard.length < 3 * LENGTHS.length) await turn()
    const expected = [0, 1, 2].flatMap((round) =>
      LENGTHS.map((length, i) => payload(length, round * 100 + i)),
    )
    const same = (found: Uint8Array[]): boolean[] =>
      expected.map((bytes, i) => Buffer.compare(bytes, found[i] ?? new Uint8Array(1)) === 0)
    const all = expected.map(() => true)
    t.deepEqual(same(heard), all, 'broadcasts')
    t.deepEqual(same(asked), all, 'requests')
    t.deepEqual(same(answers), all, 'answers')
    // Users may transfer each payload to a worker, which takes its whole buffer.
    const buffers = new Set([...heard, ...answers].map(({ buffer }) => buffer))
    t.is(buffers.size, heard.length + answers.length)
    t.true([...heard, ...answers].every(({ byteLength, buffer }) => byteLength === buffer.byteLength))
  })
}
