// The playground's server and measurements. `system/playground.spec.ts` tests its page.
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import type { Cluster } from '../../ts/index.ts'
import { Experiment } from '../../ts/playground/experiment.ts'
import { type Action, KEYS_MAX, MEMBERS_MAX, type Settings } from '../../ts/playground/model.ts'
import { servePlayground } from '../../ts/playground/server.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { ask } from '../support/http.ts'
import { until } from '../support/until.ts'

async function serve(t: ExecutionContext, members: number, openingMembers = members) {
  t.timeout(300_000)
  const html = Buffer.from('<p>page')
  const { url, playground, close } = await servePlayground({ port: 0, members, openingMembers, html })
  t.teardown(close)
  const port = Number(new URL(url).port)
  const post = async (body: unknown, headers: Record<string, string> = {}): Promise<string> => {
    const sent = { 'content-type': 'application/json', ...headers }
    const { status, text } = await ask(port, '/actions', { method: 'POST', body, headers: sent })
    return status === 200 ? 'ok' : `${status} ${JSON.parse(text).error.message}`
  }
  return { url, port, playground, post }
}

/** Calls `listener` whenever a restart begins, until the end of the test. */
function onRestart(t: ExecutionContext, listener: (settings: Settings) => void): void {
  const { start } = Experiment
  Experiment.start = (count, settings, comparison) => {
    listener(settings)
    return start(count, settings, comparison)
  }
  t.teardown(() => {
    Experiment.start = start
  })
}

/** Fast rounds, and no repair that could overtake them. */
const FAST = { intervalMs: 50, delayMs: 0, settleMs: 60_000 }
const WRITE = { type: 'write', member: 'm1', key: 'a', value: 'b' } as const

test.serial('only its own page on this machine can read or control the playground', async (t) => {
  const { url, port, playground, post } = await serve(t, 1)
  const { origin, hostname } = new URL(url)
  t.is(hostname, '127.0.0.1')
  t.regex(playground.experiment.fleet.node('m1').address, /^127\.0\.0\.1:/)
  const kill = { type: 'kill', member: 'm1' }
  for (const headers of [
    { origin: 'https://example.com' },
    { origin: 'null' },
    { origin: 'http://127.0.0.1:1', 'sec-fetch-site': 'same-site' },
    { 'sec-fetch-site': 'cross-site' },
    { host: 'example.com', origin: 'http://example.com', 'sec-fetch-site': 'same-origin' },
    { 'x-forwarded-for': '192.0.2.1' },
  ]) {
    t.regex(await post(kill, headers), /^403 /, JSON.stringify(headers))
    t.is((await ask(port, '/events', { headers })).status, 403, JSON.stringify(headers))
  }
  t.regex(await post(kill, { origin, 'content-type': 'text/plain' }), /^415 /)
  t.is((await ask(port, '/actions')).status, 404)
  const proxied = connect(port, '127.0.0.1')
  proxied.write('GET / HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n')
  t.regex(await text(proxied), /^HTTP\/1.1 403 /)
  t.is(playground.experiment.fleet.running.length, 1)
  const linked = await ask(port, '/', { headers: { 'sec-fetch-site': 'cross-site' } })
  t.regex(String(linked.headers['content-security-policy']), /default-src 'none'.*frame-ancestors 'none'/)
  t.is(await post(kill, { origin, 'sec-fetch-site': 'same-origin' }), 'ok')
  t.is(playground.experiment.fleet.running.length, 0)
})

test.serial('bad and excessive input gets a message that names the cause', async (t) => {
  const { url, post } = await serve(t, 1)
  const write = { type: 'write', member: 'm1', key: 'a', value: 'b' }
  for (const [body, message] of [
    [[], /^400 the body must be a JSON object/],
    [{ type: 'constructor' }, /^400 type must be 'write' or /],
    [{ ...write, member: 'm9' }, /^400 there is no member 'm9'/],
    [{ ...write, key: '' }, /^400 key must be text of 1 to 64 characters, got 0 characters/],
    [{ ...write, key: 'sample/1' }, /^400 keys that begin with sample\/ are reserved/],
    [{ ...write, value: 7 }, /^400 value must be text /],
    [{ ...write, value: 'x'.repeat(257) }, /^400 value must be text of 0 to 256 characters, got 257/],
    [{ ...write, value: 'x'.repeat(10_000) }, /^413 the input is too long/],
    [{ type: 'delete', member: 'm1', key: 'a' }, /^400 m1 has no value for this key/],
    [{ type: 'configure', settings: { fanout: 17 } }, /^400 settings.fanout must be an integer in 1\.\.16/],
    [{ type: 'configure', settings: { bind: '0.0.0.0:0' } }, /^400 unknown option settings.bind/],
    [{ type: 'story', id: 'none' }, /^400 there is no story 'none'/],
    [{ type: 'split' }, /^400 a split needs two members/],
    [{ type: 'heal' }, /^400 the cluster is not split/],
  ] as const)
    t.regex(await post(body), message)
  for (let n = 0; n < KEYS_MAX; n++) t.is(await post({ ...write, key: `${n}` }), 'ok')
  t.regex(await post(write), /^400 the playground tracks at most 32 keys/)
  t.is(await post({ ...write, key: '0' }), 'ok')
  t.is(await post({ type: 'leave', member: 'm1' }), 'ok')
  t.regex(await post({ ...write, key: '0' }), /^400 m1 is not running: restart it first/)

  const pages = await Promise.all(Array.from({ length: 17 }, () => fetch(`${url}events`)))
  t.deepEqual(
    pages.flatMap(({ status }) => (status === 200 ? [] : status)),
    [503],
  )
  for (const page of pages) await page.body?.cancel()
})

test.serial('the playground has at most 32 members, and restarts do not count', async (t) => {
  const { playground, post } = await serve(t, 1)
  // Stopped members count too, and cost no CPU time.
  for (let n = 1; n < MEMBERS_MAX; n++) {
    await post({ type: 'kill', member: `m${n}` })
    t.is(await post({ type: 'add' }), 'ok')
  }
  t.regex(await post({ type: 'add' }), /^400 the playground has at most 32 members/)
  t.is(await post({ type: 'restart', member: 'm1' }), 'ok')
  t.is(playground.view.cluster.members.length, MEMBERS_MAX)
})

test.serial('hours of samples and actions do not make the view grow', async (t) => {
  const { playground } = await serve(t, 2)
  const { experiment } = playground
  const { meter, detection, fleet } = experiment
  let at = Date.now()
  const lengthsAfter = async (seconds: number): Promise<number[]> => {
    for (let n = 0; n < seconds; n++) {
      at += 1_000
      meter.sample(fleet, at)
      detection.sample(fleet, at)
      if (n % 10 !== 0) continue
      detection.mark('m1', { at: 0, kind: 'silenced' })
      await experiment.change('silence', 'm1')
      await experiment.change('resume', 'm1')
    }
    // A fault at time 0 makes the view include all stored samples.
    detection.mark('m1', { at: 0, kind: 'silenced' })
    const { traffic, log, detection: shown } = playground.view
    return [traffic.history.length, log.length, shown.marks.length, shown.phi.length]
  }
  t.deepEqual(await lengthsAfter(1_300), [120, 60, 16, 1_200])
  t.deepEqual(await lengthsAfter(100), [120, 60, 16, 1_200])
})

test.serial('undisturbed writes are kept for each style', async (t) => {
  const { playground } = await serve(t, 3)
  const write = async (value: string): Promise<void> => {
    await playground.act({ type: 'write', member: 'm2', key: 'style', value })
    await until(() => playground.view.gossip.latest?.isFinished, { everyMs: 100 })
  }
  const kept = (): string[] =>
    playground.view.gossip.byStyle.map(
      ({ settings, durationsMs }) => `${settings.style} ${durationsMs.length}`,
    )
  for (const style of ['push', 'lazy-push'] as const) {
    await playground.act({
      type: 'configure',
      settings: { style, intervalMs: 50, delayMs: 0, settleMs: 60_000 },
    })
    await write(style)
  }
  await write('again')
  t.deepEqual(kept(), ['push 1', 'lazy-push 2'])

  // Another network starts a new series.
  await playground.act({ type: 'configure', settings: { delayMs: 1 } })
  await write('later')
  t.deepEqual(kept(), ['push 1', 'lazy-push 1'])

  // A write that a fault may have held back does not stand for its style.
  await playground.act({ type: 'configure', settings: { style: 'tree', settleMs: 1_000 } })
  await playground.act({ type: 'silence', member: 'm3' })
  await playground.act({ type: 'write', member: 'm2', key: 'style', value: 'held back' })
  await playground.act({ type: 'resume', member: 'm3' })
  await until(() => playground.view.gossip.latest?.isFinished, { everyMs: 100 })
  t.deepEqual(kept(), ['push 1', 'lazy-push 1'])

  // A restarted member has the write once its replica has.
  await playground.act({ type: 'kill', member: 'm1' })
  t.like(playground.view.cluster.members[0], { condition: 'killed', hasWrite: false })
  await playground.act({ type: 'restart', member: 'm1' })
  await until(() => playground.experiment.fleet.node('m1').cluster.state.has('style'))
  t.like(playground.view.cluster.members[0], { condition: 'running', hasWrite: true })
})

test.serial('a write that reached all members is kept if the user moves on while it is hot', async (t) => {
  const { playground } = await serve(t, 2)
  const settings = { ...FAST, style: 'push', flush: true, hotRounds: 32, intervalMs: 2_000 } as const
  await playground.act({ type: 'configure', settings })
  const moves: Action[] = [
    { ...WRITE, value: 'next' },
    { type: 'silence', member: 'm2' },
  ]
  await playground.act(WRITE)
  for (const move of moves) {
    await until(() => playground.experiment.spread?.hasReachedAll)
    await playground.act(move)
  }
  const kept = playground.view.gossip.byStyle
  t.like(kept, [{ durationsMs: { length: 2 }, isFinished: false, isEarlier: false }])
  // Neither the copies after the fault count, nor a write that has not reached all members.
  await until(() => playground.view.gossip.latest?.flights.some(({ isLost }) => isLost))
  await playground.act(WRITE)
  await playground.act({ type: 'configure', settings: { style: 'pull' } })
  t.deepEqual(playground.view.gossip.byStyle, [{ ...kept[0], isEarlier: true }])
})

test.serial('a delete is recorded, and copies for a silenced member are lost', async (t) => {
  const { playground } = await serve(t, 2)
  const settings = { style: 'push', flush: true, intervalMs: 50, delayMs: 0, settleMs: 1_000 } as const
  await playground.act({ type: 'configure', settings })
  await playground.act({ type: 'write', member: 'm1', key: 'a', value: 'b' })
  await until(() => playground.view.gossip.latest?.isFinished, { everyMs: 100 })
  await playground.act({ type: 'silence', member: 'm2' })
  await playground.act({ type: 'delete', member: 'm1', key: 'a' })
  const { spread } = playground.experiment
  await until(() => spread?.isHot === false && spread.view.flights.length > 0)
  t.true(spread?.view.flights.every(({ isLost }) => isLost))
  t.is(spread?.view.receipts.length, 1)

  await playground.act({ type: 'resume', member: 'm2' })
  await until(() => spread?.view.isFinished && playground.view.walk, { everyMs: 100 })
  t.like(spread?.view.receipts, [{ member: 'm1' }, { member: 'm2', from: 'm1', way: 'repaired' }])
  // So few keys are listed without a walk.
  t.like(playground.view.walk, { nodes: { length: 1 }, keys: [{ key: 'a', to: 'm2' }] })
  await until(() => playground.view.walk?.equalRoot)
  t.is(playground.view.walk?.equalRoot, playground.experiment.fleet.node('m2').cluster.root())
})

test.serial('the tap is off outside the playground, and reveals no value', async (t) => {
  await using members = await createPatientCluster(2)
  const [writer, reader] = members.clusters as [Cluster, Cluster]
  const tap = nativeOf(writer)
  writer.state.set('before', 1)
  await until(() => reader.state.has('before'))
  t.deepEqual(tap.drainTap(), { packets: [], missed: 0 })
  tap.startTap()
  writer.state.set('visible', 'secret')
  await until(() => reader.state.has('visible'))
  const tapped = JSON.stringify(tap.drainTap())
  t.regex(tapped, /"keys":\["visible"\]/)
  t.notRegex(tapped, /secret/)
})

test.serial('a member that starts while its peers are silenced joins once they are back', async (t) => {
  const { playground } = await serve(t, 1)
  await playground.act({ type: 'silence', member: 'm1' })
  await playground.act({ type: 'add' })
  const { cluster } = playground.experiment.fleet.node('m2')
  t.is(cluster.size, 1)
  await playground.act({ type: 'resume', member: 'm1' })
  await until(() => cluster.size === 2)
})

test.serial('a key that one side rewrites with the same value differs, as the roots do', async (t) => {
  const { playground } = await serve(t, 2)
  const write = { type: 'write', member: 'm1', value: 'hello' } as const
  for (const key of ['kept', 'rewritten']) await playground.act({ ...write, key })
  await until(() => playground.experiment.fleet.node('m2').cluster.state.size === 2)
  await playground.act({ type: 'split' })
  await playground.act({ ...write, key: 'rewritten' })
  await until(() => `${playground.view.partition.keys.map(({ differs }) => differs)}` === 'false,true')
  await playground.act({ type: 'heal' })
  await until(() => !playground.experiment.replicas.isRepairing)
  t.like(playground.view.partition.repair?.differences, [{ key: 'rewritten', lastWriter: 'm1' }])
})

test.serial('an action of the user stops a story', async (t) => {
  const { playground } = await serve(t, 1)
  await playground.act({ type: 'story', id: 'failure' })
  await until(() => playground.view.cluster.selected === 'm3')
  t.like(playground.view.stories.current, { id: 'failure', panel: 'detection' })
  await playground.act({ type: 'reset' })
  t.like(playground.view, { stories: { current: null }, cluster: { members: { length: 1 } } })
})

test.serial('the opening story plays only in an untouched playground, until any action', async (t) => {
  const { playground, post } = await serve(t, 1, 3)
  t.is(await post({ type: 'open' }), 'ok')
  await until(() => playground.view.gossip.latest)
  t.like(playground.view.gossip.latest, { members: 3, settings: { style: 'push-pull' } })
  // A second page neither restarts nor stops it.
  const story = playground.view.stories.current
  await playground.act({ type: 'open' })
  t.truthy(story)
  t.is(playground.view.stories.current, story)
  t.is(await post({ type: 'take-over' }), 'ok')
  await playground.act({ type: 'open' })
  t.is(playground.view.stories.current, null)
  // Its first write has not waited for the gossip about the joins.
  await until(() => playground.view.gossip.latest?.isFinished, { everyMs: 100 })
  t.deepEqual(playground.view.gossip.byStyle, [])

  // The click that starts another story takes over too, and its two requests can overtake each other.
  await playground.act({ type: 'story', id: 'failure' })
  await playground.act({ type: 'take-over' })
  t.like(playground.view.stories.current, { id: 'failure' })
})

test.serial('the bytes of a write are divided at its last arrival', async (t) => {
  const { playground } = await serve(t, 3)
  await playground.act({ type: 'configure', settings: { ...FAST, style: 'push', fanout: 2, hotRounds: 10 } })
  await playground.act({ ...WRITE, value: 'é'.repeat(100) })
  await until(() => playground.view.gossip.byStyle[0]?.isFinished)
  const { latest, byStyle } = playground.view.gossip
  const { flights = [], receipts = [], bytes = 0 } = latest ?? {}
  const late = flights.filter(({ sentMs }) => receipts.every(({ atMs }) => atMs < sentMs))
  const lateBytes = late.reduce((sum, flight) => sum + flight.bytes, 0)
  t.true(lateBytes > 0 && lateBytes < bytes)
  t.like(byStyle, [{ valueBytes: 200, bytes, bytesUntilAll: bytes - lateBytes }])
  t.true(playground.view.log.some(({ text }) => text === `m1 wrote a = ${'é'.repeat(12)}… (200 B)`))
})

test.serial('a restart skips the waiting actions whose effect it would erase', async (t) => {
  const { playground } = await serve(t, 2)
  const steps: string[] = []
  onRestart(t, ({ fanout }) => steps.push(`start with fanout ${fanout}`))
  // The first restart stops this fleet. The second must follow in the same turn of the event loop.
  const { fleet } = playground.experiment
  const stop = fleet.stop.bind(fleet)
  fleet.stop = () => stop().then(() => void setImmediate(() => steps.push('next turn')))

  const clicks = [playground.act({ type: 'configure', settings: { ...FAST, fanout: 1 } })]
  clicks.push(playground.act({ type: 'configure', settings: { threshold: 12 } }))
  for (let fanout = 2; fanout <= 16; fanout++)
    clicks.push(playground.act(WRITE), playground.act({ type: 'configure', settings: { fanout } }))
  await Promise.all([...clicks, playground.act({ ...WRITE, key: 'last' })])
  t.deepEqual(steps, ['start with fanout 1', 'start with fanout 16', 'next turn'])
  t.like(playground.experiment.settings, { ...FAST, threshold: 12, fanout: 16 })
  t.deepEqual(playground.experiment.fleet.node('m1').cluster.state.keys(), ['last'])

  steps.length = 0
  await Promise.all(Array.from({ length: 6 }, () => playground.act({ type: 'reset' })))
  t.is(steps.length, 2)
})

test.serial('no action is skipped whose effect outlasts the later ones', async (t) => {
  const { playground } = await serve(t, 1)
  const actAll = (...actions: Action[]) => Promise.all(actions.map((action) => playground.act(action)))
  const configure = (settings: Partial<Settings>): Action => ({ type: 'configure', settings })
  // Neither a change of the network nor a repeated choice restarts the members.
  await actAll(
    configure(FAST),
    { type: 'add' },
    configure({ fanout: 2 }),
    WRITE,
    configure({ fanout: 2, delayMs: 1 }),
  )
  t.like(playground.experiment, { settings: { fanout: 2, delayMs: 1 }, members: { length: 2 } })
  t.true(playground.experiment.fleet.node('m1').cluster.state.has('a'))

  await actAll({ type: 'add' }, { type: 'reset' }, configure(FAST))
  t.like(playground.experiment, { settings: { ...FAST, fanout: 3 }, members: { length: 1 } })

  const heals = await Promise.allSettled(Array.from({ length: 18 }, () => playground.act({ type: 'heal' })))
  t.like(heals.at(-1), { reason: { code: 'ERR_HEARSAY_BUSY' } })
})

test.serial('a reset and a story start with an empty comparison', async (t) => {
  const { playground } = await serve(t, 2)
  // The old cluster is still polled while the new one starts.
  onRestart(t, () => playground.experiment.poll())
  for (const action of [{ type: 'reset' }, { type: 'story', id: 'failure' }] as const) {
    await playground.act({ type: 'configure', settings: { ...FAST, style: 'push' } })
    await playground.act(WRITE)
    await until(() => playground.view.gossip.byStyle.length === 1)
    const old = playground.experiment
    await playground.act(action)
    await until(() => playground.experiment !== old)
    t.deepEqual(playground.view.gossip.byStyle, [], action.type)
  }
})
