import test from 'ava'
import { HearsayError, type SimulatedTimes, type SimulateOptions, simulate } from '../../ts/index.ts'
import { child } from '../support/child.ts'

const times = (t: SimulatedTimes, count: number): boolean =>
  t.count === count && t.median !== null && t.max !== null && t.median > 0 && t.median <= t.max

test('the rumor scenario reaches every member and reports its cost', async (t) => {
  const { kind, members, figures, failures, simulatedMs } = await simulate({
    members: 50,
    scenario: { kind: 'rumor', writes: 5 },
  })
  t.deepEqual([kind, members, failures], ['rumor', 50, []])
  t.is(figures.late, 0)
  t.true(times(figures.halfMs, 5) && times(figures.mostMs, 5) && times(figures.allMs, 5))
  t.true((figures.halfMs.median ?? 0) <= (figures.allMs.median ?? 0))
  t.true(figures.copies > 0.7 && figures.copies < 1.5, String(figures.copies))
  t.true(figures.idle.bytesPerSecond > 50 && figures.idle.bytesPerSecond < 135)
  t.true(simulatedMs > 10_000)
})

test('late writes and unanswered queries count in the latencies', async (t) => {
  const { figures } = await simulate({
    members: 4,
    scenario: { kind: 'rumor', writes: 2 },
    config: { gossip: { style: 'pull', fanout: 1, intervalMs: 60_000 } },
  })
  t.is(figures.late, 2)
  t.true(times(figures.allMs, 2) && (figures.allMs.median ?? 0) > 2_000)
  const far = await simulate({
    members: 2,
    delayMs: 2_000,
    scenario: { kind: 'query', queries: 1 },
    config: { failureDetector: { patienceMs: 600_000 } },
  })
  t.like(far.figures.allMs, { count: 1, max: null })
})

test('the broadcast and query scenarios report their figures', async (t) => {
  const broadcast = await simulate({
    members: 20,
    scenario: { kind: 'broadcast', broadcasts: 4, payloadBytes: 100 },
  })
  t.deepEqual(broadcast.failures, [])
  t.true(times(broadcast.figures.allMs, 4))
  const asked = await simulate({ members: 20, scenario: { kind: 'query', queries: 4 } })
  t.deepEqual([asked.failures, asked.figures.silent], [[], 0])
  t.true(times(asked.figures.allMs, 4))
})

test('buriedMs does not wait for the writes of a partition', async (t) => {
  // The writes take 20 s, and the failure detector less than half of that.
  const { figures } = await simulate({
    members: 4,
    scenario: { kind: 'partition', lastsMs: 30_000, keys: 500 },
  })
  const { buriedMs, keysLost } = figures
  t.true(buriedMs !== null && buriedMs > 4_000 && buriedMs < 10_000, String(buriedMs))
  t.is(keysLost, 0)
})

test('a partition lasts exactly lastsMs', async (t) => {
  const run = (lastsMs: number) => simulate({ members: 2, scenario: { kind: 'partition', lastsMs, keys: 0 } })
  const [short, long] = await Promise.all([run(1), run(21)])
  t.is(long.simulatedMs - short.simulatedMs, 20)
})

test('the times of a join include no pause after the last start', async (t) => {
  // The second member starts after 30 s.
  const { figures } = await simulate({ members: 2, scenario: { kind: 'join', withinMs: 60_000 } })
  for (const ms of [figures.fullViewsMs, figures.equalRootsMs])
    t.true(ms !== null && ms > 30_000 && ms < 31_000, String(ms))
})

test('results are deterministic for a seed and differ between seeds', async (t) => {
  const run = (seed: number) =>
    simulate({ members: 20, seed, loss: 0.05, scenario: { kind: 'rumor', writes: 3 } })
  const [first, again, other] = await Promise.all([run(7), run(7), run(8)])
  t.deepEqual(first, again)
  t.notDeepEqual(first.figures, other.figures)
  t.is(first.loss, 0.05)
})

test('encryption increases the traffic, and network delay increases the latency', async (t) => {
  const run = (config: SimulateOptions['config'], delayMs?: number) =>
    simulate({ members: 10, delayMs, config, scenario: { kind: 'rumor', writes: 3 } })
  const plain = await run({})
  const sealed = await run({ keys: [new Uint8Array(32)] })
  t.true(sealed.figures.idle.bytesPerSecond > plain.figures.idle.bytesPerSecond + 20)
  const slow = await run({}, 100)
  t.true((slow.figures.allMs.median ?? 0) > (plain.figures.allMs.median ?? 0) + 80)
})

test('invalid options are rejected with their path', async (t) => {
  const good = { members: 5, scenario: { kind: 'rumor' } }
  const cases: [object, RegExp][] = [
    [{ scenario: { kind: 'rumor' } }, /^members must be an integer in 2\.\.2000, got undefined/],
    [{ ...good, members: 1 }, /^members must be an integer in 2\.\.2000, got 1/],
    [{ members: 5 }, /^scenario must be an object with a kind/],
    [{ ...good, scenario: { kind: 'rumour' } }, /^scenario\.kind must be 'rumor' or/],
    [
      { ...good, scenario: { kind: 'rumor', write: 3 } },
      /^unknown option scenario\.write; did you mean scenario\.writes\?/,
    ],
    [{ ...good, scenario: { kind: 'crash', writes: 3 } }, /^unknown option scenario\.writes/],
    [{ ...good, scenario: { kind: 'partition', share: 0.7 } }, /^scenario\.share must be/],
    [{ ...good, loss: 1 }, /^loss must be a number in 0\.\.0\.95/],
    [{ ...good, lost: 0.1 }, /^unknown option lost; did you mean loss\?/],
    [{ ...good, seed: -1 }, /^seed must be an integer >= 0/],
    [
      { ...good, config: { failureDetector: { threshold: 0 } } },
      /^config\.failureDetector\.threshold must be > 0/,
    ],
    [{ ...good, config: { gosip: {} } }, /^unknown option config\.gosip; did you mean config\.gossip\?/],
  ]
  for (const [options, message] of cases) {
    const error = await t.throwsAsync(simulate(options as SimulateOptions), {
      instanceOf: HearsayError,
      message,
    })
    t.is(error?.code, 'ERR_HEARSAY_OPTION')
  }
})

test('simulate() does not block the event loop, and rejects on abort', async (t) => {
  const controller = new AbortController()
  let turns = 0
  const timer = setInterval(() => {
    if (++turns === 3) controller.abort(new Error('enough'))
  }, 10)
  const running = simulate({
    members: 1_000,
    scenario: { kind: 'partition' },
    signal: controller.signal,
  })
  const error = await t.throwsAsync(running, { name: 'AbortError' })
  clearInterval(timer)
  t.is(error?.cause instanceof Error ? error.cause.message : '', 'enough')
  t.true(turns >= 3)
  await t.throwsAsync(simulate({ members: 5, scenario: { kind: 'join' }, signal: AbortSignal.abort() }), {
    name: 'AbortError',
  })
})

const built = JSON.stringify(new URL('../../dist/index.js', import.meta.url).href)

test('a running simulation keeps the process alive', async (t) => {
  const ended = await child(`
    const { simulate } = await import(${built})
    simulate({ members: 20, scenario: { kind: 'crash', crashes: 1 } }).then((done) => console.log(done.kind))
  `)
  t.deepEqual([ended.stderr, ended.code, ended.stdout], ['', 0, 'crash\n'])
})

test('neither process.exit() nor terminating a worker waits for a simulation', async (t) => {
  const exit = await child(`
    const { simulate } = await import(${built})
    simulate({ members: 1000, scenario: { kind: 'crash', crashes: 1000 } })
    setTimeout(() => process.exit(3), 50)
  `)
  t.deepEqual([exit.stderr, exit.code], ['', 3])
  const worker = await child(`
    import { Worker } from 'node:worker_threads'
    const source = \`import(${built}).then(({ simulate }) => {
      simulate({ members: 1000, scenario: { kind: 'crash', crashes: 1000 } })
      require('node:worker_threads').parentPort.postMessage('runs')
    })\`
    for (let round = 0; round < 3; round++) {
      const worker = new Worker(source, { eval: true, execArgv: [] })
      await new Promise((resolve) => worker.once('message', resolve))
      await worker.terminate()
    }
    console.log('whole')
  `)
  t.deepEqual([worker.stderr, worker.code, worker.stdout], ['', 0, 'whole\n'])
})
