// The playground's page in a browser, checked against the members behind it, and the command that serves it.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import ava, { type ExecutionContext } from 'ava'
import type { Browser, BrowserContextOptions, Page } from 'playwright-core'
import { nativeOf } from '../../ts/addon/natives.ts'
import { COMPARED_STYLES, type View } from '../../ts/playground/model.ts'
import { servePlayground } from '../../ts/playground/server.ts'
import { STORIES } from '../../ts/playground/stories.ts'
import { hasBrowser, launchBrowser } from '../support/browser.ts'
import { hearsay, start } from '../support/cli.ts'
import { contrastOf } from '../support/contrast.ts'
import { until } from '../support/until.ts'

const MARKUP = '<img src=x onerror="window.hurt=1">'
const root = fileURLToPath(new URL('../..', import.meta.url))
const test = hasBrowser ? ava : ava.skip
const serial = hasBrowser ? ava.serial : ava.skip

const pictures = process.env.HEARSAY_PICTURES

let browser: Browser | undefined
ava.before(async () => {
  if (hasBrowser) browser = await launchBrowser()
})
ava.after.always(() => browser?.close())

/** Opens a playground until the end of the test. It plays no opening story, unless that is given a size. */
async function open(
  t: ExecutionContext,
  members = 5,
  options: BrowserContextOptions = {},
  openingMembers?: number,
) {
  t.timeout(900_000)
  const html = readFileSync(join(root, 'dist/playground.html'))
  const { url, playground, close } = await servePlayground({
    port: 0,
    members,
    html,
    ...(openingMembers && { openingMembers }),
  })
  t.teardown(close)
  if (openingMembers === undefined) await playground.act({ type: 'take-over' })
  const page = await (browser as Browser).newPage({ viewport: { width: 1_280, height: 800 }, ...options })
  t.teardown(() => page.close())
  page.setDefaultTimeout(180_000)
  const errors: string[] = []
  page.on('pageerror', (error) => void errors.push(error.message))
  page.on('console', (message) => void (message.type() === 'error' && errors.push(message.text())))
  await page.goto(url)
  return { page, playground, errors }
}

/** Settings with which a busy machine causes neither suspicions nor repairs. */
const PATIENT = { heartbeatMs: 5_000, threshold: 16, settleMs: 60_000 }
/** Gossip has stopped after this long. The relay tree pauses for a second before it sends its summaries. */
const SILENCE_MS = 3_000
/** A story has several steps, and the playground allows two minutes for each. */
const STORY_TIMEOUT_MS = 600_000
const PHONE = { viewport: { width: 390, height: 844 }, reducedMotion: 'reduce' } as const

const textsOf = (page: Page, selector: string): Promise<string[]> => page.locator(selector).allTextContents()
const numberIn = (text = ''): number => Number(text.replace(/\D/g, ''))
const sum = (numbers: readonly number[]): number => numbers.reduce((total, n) => total + n, 0)

/** Steps through the whole recording by keyboard. Returns the sender and kind of each packet on the stage. */
async function stepThrough(page: Page): Promise<{ from: string; kind: string }[]> {
  const slider = page.getByRole('slider')
  await page.getByRole('button', { name: 'Replay' }).waitFor()
  const steps = Number(await slider.getAttribute('max'))
  const drawn = new Map<string, { from: string; kind: string }>()
  for (let step = 0; step <= steps; step++) {
    await slider.press(step === 0 ? 'Home' : 'ArrowRight')
    await page.locator(`#player[data-position="${step}"]`).waitFor()
    const flights = await page
      .locator('.flight')
      .evaluateAll((all) => all.map(({ dataset }) => ({ ...dataset })))
    for (const { flight = '', from = '', kind = '' } of flights) drawn.set(flight, { from, kind })
  }
  return [...drawn.values()]
}

serial('the drawn messages of each gossip style are those that the members counted', async (t) => {
  const { page, playground, errors } = await open(t, 6, PHONE)
  await page.getByLabel('Slow motion').uncheck()
  const COPIES = ['pushed', 'pulled', 'redundant', 'lost']
  for (const [style, possible] of [
    ['relay tree', ['pushed', 'redundant', 'ack', 'summary', 'request']],
    ['push', ['pushed', 'redundant', 'lost']],
    ['pull', ['pulled', 'redundant', 'poll', 'summary', 'request']],
    ['push-pull', ['pushed', 'pulled', 'redundant', 'poll', 'summary', 'request']],
  ] as const) {
    const settings = {
      ...COMPARED_STYLES[style],
      ...PATIENT,
      fanout: 2,
      intervalMs: 200,
      delayMs: 10,
      lossPercent: 0,
    }
    await playground.act({ type: 'configure', settings })
    const { fleet, meter } = playground.experiment
    const counters = () => fleet.nodes.map(({ cluster }) => cluster.metrics())
    await until(() => meter.idleMs >= SILENCE_MS)
    // Push sends nothing but copies, so each lost packet is one.
    if (style === 'push') await playground.act({ type: 'configure', settings: { lossPercent: 20 } })
    const before = counters()
    await page.getByLabel('Value').fill(style)
    await page.keyboard.press('Enter')
    await until(() => playground.view.gossip.latest?.isFinished && meter.idleMs >= SILENCE_MS)
    await until(
      async () => numberIn((await textsOf(page, '#spread dd'))[3]) === playground.view.gossip.latest?.bytes,
    )
    const drawn = await stepThrough(page)
    const after = counters()
    const counted = (read: (metrics: (typeof after)[number]) => number | undefined): number[] =>
      after.map((metrics, at) => (read(metrics) ?? 0) - (read(before[at] ?? metrics) ?? 0))
    const drawnOf = (...kinds: string[]): number[] =>
      fleet.nodes.map(
        ({ name }) => drawn.filter(({ from, kind }) => from === name && kinds.includes(kind)).length,
      )

    t.deepEqual(
      drawnOf(...COPIES),
      counted(({ rumors }) => rumors.recordsSent),
      style,
    )
    t.deepEqual(
      drawnOf('summary'),
      counted(({ messagesSent }) => messagesSent.ihave),
      style,
    )
    t.deepEqual(
      drawnOf('request'),
      counted(({ messagesSent }) => messagesSent.want),
      style,
    )
    t.deepEqual(
      drawnOf('ack'),
      counted(({ messagesSent }) => messagesSent.relayAck),
      style,
    )
    // Members also poll before and after the spread.
    t.true(sum(drawnOf('poll')) <= sum(counted(({ messagesSent }) => messagesSent.rumorPoll)), style)
    t.is(sum(drawnOf(...possible)), drawn.length, style)
    t.is(sum(drawnOf('pushed', 'pulled')), 5, style)
    t.is(await page.locator('.delivery').count(), 5, style)

    const [, , copies, bytes] = (await textsOf(page, '#spread dd')).map(numberIn)
    t.is(copies, sum(drawnOf(...COPIES)), style)
    t.is(sum((await textsOf(page, '.packets td:nth-child(2)')).map(numberIn)), drawn.length, style)
    t.is(sum((await textsOf(page, '.packets td:nth-child(3)')).map(numberIn)), bytes as number, style)
    if (style === 'pull') {
      const { bytesUntilAll = 0 } = playground.view.gossip.latest ?? {}
      const row = page.locator('.costs tr', { hasText: /^pull/ })
      const costs = (await row.locator('td').allTextContents()).map(numberIn)
      if (pictures) await page.screenshot({ path: `${pictures}/playground-costs.png`, fullPage: true })
      t.deepEqual(costs, [style.length, copies, bytesUntilAll, (bytes as number) - bytesUntilAll])
    }
    t.true((bytes as number) <= sum(counted(({ traffic }) => traffic.bytesSent)), style)
  }

  for (const tab of await page.getByRole('tab').all()) {
    const { x = 0, width = 0 } = (await tab.boundingBox()) ?? {}
    t.true(width > 0 && x + width <= PHONE.viewport.width)
  }
  const { height: textHeight = 0 } = (await page.locator('#spread .chart text').first().boundingBox()) ?? {}
  t.true(textHeight >= 11, `chart text is ${textHeight} px high`)
  t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0)
  await page.getByRole('button', { name: 'Kill' }).press('Enter')
  await page.getByRole('button', { name: /^m1: killed/ }).waitFor()
  t.is(await page.evaluate('document.activeElement.id'), 'kill')
  t.deepEqual(errors, [])
})

serial('the costs say when they are those of an earlier write, and Reset restores slow motion', async (t) => {
  const { page, playground } = await open(t, 3, PHONE)
  await playground.act({
    type: 'configure',
    settings: { ...COMPARED_STYLES['push-pull'], ...PATIENT, intervalMs: 200 },
  })
  const write = (value: string) => playground.act({ type: 'write', member: 'm1', key: 'color', value })
  const row = page.locator('.costs tbody tr')
  await write('red')
  await row.getByText('3 B value', { exact: true }).waitFor()
  await playground.act({ type: 'split' })
  await write('yellow')
  await page.locator('#panel-gossip .lead', { hasText: 'yellow' }).waitFor()
  t.regex(await row.innerText(), /3 B value, an earlier write/)

  await playground.act({ type: 'configure', settings: { style: 'tree', hotRounds: 0 } })
  await page.locator('#style-tree[aria-pressed=true]').waitFor()
  t.regex(await row.innerText(), /3 B value, an earlier write/)
  const tree = page.locator('.comparison:not(.costs) tr', { hasText: 'relay tree' })
  const kept = () => playground.view.gossip.byStyle[0]?.durationsMs.length
  for (const count of [1, 2]) {
    // The gossip of the start can outlast a restart on a busy machine.
    await until(() => playground.experiment.meter.idleMs >= SILENCE_MS)
    await write(`${count}`)
    await until(() => playground.view.gossip.latest?.isFinished && kept() === count)
    await tree.filter(count === 1 ? { hasNotText: 'mean' } : { hasText: 'mean of 2:' }).waitFor()
  }
  t.deepEqual(
    (await row.allInnerTexts()).map((text) => text.includes('earlier')),
    [false, true],
  )

  // Pull keeps the sample keys hot for 32 rounds, so the summaries of this write name them too.
  await playground.act({ type: 'configure', settings: { style: 'pull', hotRounds: 32 } })
  await Promise.all([playground.act({ type: 'fill' }), write('shared')])
  await page.getByText('These bytes include other gossip').waitFor()
  await page.locator('#spread dd', { hasText: '3 of 3' }).waitFor()
  t.is(await row.count(), 2)
  const overflow = `document.querySelector('.costs').offsetWidth - document.querySelector('#spread').offsetWidth`
  t.is(await page.evaluate(overflow), 0)
  if (pictures) await page.screenshot({ path: `${pictures}/playground-shared.png`, fullPage: true })

  await playground.act({ type: 'story', id: 'modes' })
  const slow = page.getByLabel('Slow motion')
  await until(async () => !(await slow.isChecked()))
  await page.getByRole('button', { name: 'Reset' }).click()
  await until(() => playground.view.stories.current === null)
  t.true(await slow.isChecked())
})

serial('a selected button has a contrast of at least 4.5 in both color schemes', async (t) => {
  const { page } = await open(t, 1)
  const button = page.locator('button[aria-pressed=true]').first()
  for (const colorScheme of ['light', 'dark'] as const) {
    await page.emulateMedia({ colorScheme, reducedMotion: 'reduce' })
    const ratio = await contrastOf(button)
    t.true(ratio >= 4.5, `${colorScheme}: ${ratio}`)
  }
})

serial('on a phone, the tables of the replicas cut no word, and shorten only long values', async (t) => {
  const { page, playground } = await open(t, 2, PHONE)
  await page.getByRole('tab', { name: 'Replicas' }).click()
  const check = async (name: string, expected = ['x'.repeat(60)]): Promise<void> => {
    const clipped = `[...document.querySelectorAll('html, #keys, .keys :is(th, td, code)')]
      .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent)`
    if (pictures) await page.screenshot({ path: `${pictures}/playground-${name}.png`, fullPage: true })
    t.deepEqual([...new Set(await page.evaluate<string[]>(clipped))], expected)
  }
  const long = 'twenty-one-characters'
  await playground.act({ type: 'write', member: 'm1', key: 'temperature', value: long })
  await page.locator('.keys').getByText(long).waitFor()
  await check('short', [])
  await playground.act({ type: 'reset' })
  await playground.act({ type: 'split' })
  for (const member of ['m1', 'm2'])
    for (const [key, value] of [
      ['color', 'yellow'],
      ['x'.repeat(60), member.repeat(2)],
    ] as const)
      await playground.act({ type: 'write', member, key, value })
  await page.getByText('version differs').waitFor()
  await page.getByText('m2m2').first().waitFor()
  await check('split')
  await playground.act({ type: 'heal' })
  await page.getByText('last written by').first().waitFor()
  await check('healed')
})

serial('the page opens on gossip in motion, until any click or key', async (t) => {
  for (const takeOver of [
    (page: Page) => page.getByRole('tab', { name: 'Traffic' }).click(),
    (page: Page) => page.keyboard.press('Tab'),
  ]) {
    const { page, playground, errors } = await open(t, 1, {}, 6)
    await page.locator('.flight').first().waitFor({ state: 'attached' })
    t.like(playground.view.gossip.latest, { members: 6, settings: { style: 'push-pull' } })
    await takeOver(page)
    await until(() => playground.view.stories.current === null)
    t.deepEqual(errors, [])
    await page.close()
  }
})

serial('with reduced motion, the page opens still', async (t) => {
  const { page, playground } = await open(t, 2, { reducedMotion: 'reduce' }, 6)
  await page.locator('[data-member=m2]').waitFor()
  // No action has arrived if the opening story can still start.
  t.is(playground.view.stories.current, null)
  await playground.act({ type: 'open' })
  t.not(playground.view.stories.current, null)
})

serial('on a phone, Write is directly below the cluster, and brings it into view', async (t) => {
  // A browser's own bars leave about this much of the screen.
  const { page } = await open(t, 2, { ...PHONE, viewport: { width: 390, height: 660 } })
  await page.locator('[data-member=m2]').waitFor()
  const write = page.getByRole('button', { name: 'Write', exact: true })
  await write.evaluate((button) => button.scrollIntoView())
  await write.click()
  const [stage, button] = [await page.locator('#stage').boundingBox(), await write.boundingBox()]
  const { y = -1, height = 0 } = stage ?? {}
  const gap = (button?.y ?? 0) - y - height
  t.true(Math.round(y) >= 0, `the cluster starts at ${y} px`)
  t.true(gap >= 0 && gap < 20, `Write is ${gap} px below the cluster`)
})

serial('after a short split, the tab Merkle says why it has no repair to show', async (t) => {
  const { page, playground } = await open(t, 2, PHONE)
  const settings = { ...COMPARED_STYLES.push, ...PATIENT, hotRounds: 32, intervalMs: 100 }
  await playground.act({ type: 'configure', settings })
  await page.getByRole('tab', { name: 'Merkle' }).click()
  await playground.act({ type: 'split' })
  await playground.act({ type: 'heal' })
  await page.locator('#trees').getByText('No key differed').waitFor()
  await playground.act({ type: 'split' })
  await playground.act({ type: 'write', member: 'm1', key: 'color', value: 'red' })
  await playground.act({ type: 'heal' })
  await page.locator('#trees').getByText('Gossip delivered the writes').waitFor()
  await until(() => playground.view.gossip.latest?.receipts.length === 2)
  t.like(playground.view.gossip.latest?.receipts, [{ member: 'm1' }, { member: 'm2', way: 'pushed' }])
})

serial('a long walk plays within a minute, and much faster without slow motion', async (t) => {
  const { page, playground } = await open(t, 2, PHONE)
  const counts = { digests: 0, differing: 0, listed: null, offered: 0, requested: 0, records: 0 }
  const packets = Array(140).fill({ from: 'm1', to: 'm2', bytes: 9, isLost: false, kinds: [], ...counts })
  const nodes = [{ level: 0, index: 0, step: 0 }]
  const walk = { id: 1, requester: 'm1', responder: 'm2', packets, omitted: 0, nodes, keys: [], bytes: 9 }
  Object.defineProperty(playground.experiment.walks, 'view', { value: walk })
  await page.clock.install({ time: 0 })
  await page.reload()
  await page.getByRole('tab', { name: 'Merkle' }).click()
  await page.locator('#walk li').nth(139).waitFor()
  await page.clock.pauseAt(3_600_000)
  const positionAfter = async (ms: number): Promise<number> => {
    await page.clock.fastForward(ms)
    return Number(await page.locator('#player').getAttribute('data-position'))
  }
  const replay = async (): Promise<void> => {
    t.is(await positionAfter(60_000), 140)
    await page.getByRole('button', { name: 'Replay' }).dispatchEvent('click')
  }
  await replay()
  const slow = await positionAfter(2_000)
  await replay()
  await page.getByLabel('Slow motion').dispatchEvent('click')
  const fast = await positionAfter(2_000)
  t.true(slow > 0 && fast > 5 * slow, `${slow} and ${fast} steps`)
})

serial('Defaults restores all options, errors name their field, and phi rises to a death', async (t) => {
  const { page, playground } = await open(t, 4, { reducedMotion: 'reduce' })
  const initial = await page.locator('#options', { hasText: 'Cluster.start' }).textContent()
  const settings = { ...COMPARED_STYLES.push, intervalMs: 100, heartbeatMs: 300, verdict: 'prompt' } as const
  await playground.act({ type: 'configure', settings })
  await page.locator('#options', { hasText: 'settleMs: 20000' }).waitFor({ state: 'attached' })

  await playground.act({ type: 'select', member: 'm3' })
  await page.getByRole('tab', { name: 'Failures' }).click()
  await until(
    () => playground.view.detection.intervals.length > 20 && playground.view.detection.views.alive === 3,
  )
  await playground.act({ type: 'silence', member: 'm3' })
  await page.getByText('m3 looks dead to 3 of 3 peers').waitFor()
  t.regex(await page.locator('#panel-detection .legend').innerText(), /^m3, no jitter: phi 8 after /)
  if (pictures) await page.screenshot({ path: `${pictures}/playground-rise.png` })

  await page.getByRole('button', { name: 'Defaults' }).click()
  await page.locator('#preset-defaults[aria-pressed=true]').waitFor()
  t.is(await page.locator('#options').textContent(), initial)
  t.is(await page.getByLabel('Delay, ms').inputValue(), '20', 'the network is no option')

  // Without timers, the error does not disappear.
  await page.evaluate('window.setTimeout = () => 0')
  await page.getByLabel('Round, ms').fill('7')
  await page.keyboard.press('Enter')
  t.is(await page.locator('#error:visible').innerText(), '“Round, ms” must be an integer in 50..5000, got 7')
})

serial('a double click acts once and shows no error, but adds two members', async (t) => {
  const { page, playground, errors } = await open(t, 3, PHONE)
  const sent: string[] = []
  page.on('request', (request) => void sent.push(request.postDataJSON()?.type))
  await page.locator('[data-member=m3]').waitFor()
  for (const name of ['Add', 'Write', 'Delete', 'Split', 'Silence', 'Kill'])
    await page.getByRole('button', { name, exact: true }).dblclick()
  await page.getByRole('button', { name: /^m1: killed/ }).waitFor()
  t.deepEqual(
    sent.filter((type) => type && type !== 'take-over'),
    ['add', 'add', 'write', 'delete', 'split', 'silence', 'kill'],
  )
  t.is(playground.view.cluster.members.length, 5)
  t.false(await page.locator('#error').isVisible())
  t.deepEqual(errors, [])
})

serial('the form drops a value that the cluster skipped, and keeps one that is being typed', async (t) => {
  const { page, playground } = await open(t, 1, { reducedMotion: 'reduce' })
  // A slow action makes the next ones wait.
  let release = (): void => {}
  playground.experiment.fill = () => new Promise<void>((resolve) => (release = resolve))
  const slow = playground.act({ type: 'fill' })
  const act = playground.act.bind(playground)
  let waiting = 0
  playground.act = (action) => {
    if (action.type === 'configure') waiting++
    return act(action)
  }
  const [fanout, loss] = [page.getByLabel('Fanout'), page.locator('[name=lossPercent]')]
  await until(async () => (await fanout.inputValue()) === '3')
  for (const field of [fanout, loss]) {
    await field.fill('5')
    await field.press('Enter')
  }
  await until(() => waiting === 2)
  await loss.fill('7')
  const reset = playground.act({ type: 'reset' })
  release()
  await Promise.all([slow, reset])
  await until(async () => (await fanout.inputValue()) === '3')
  t.is(await loss.inputValue(), '7')
})

serial('the page reports the packets that the tap had no room for', async (t) => {
  const { page, playground } = await open(t, 2)
  await playground.act({ type: 'configure', settings: { ...PATIENT, delayMs: 0 } })
  const { cluster } = playground.experiment.fleet.node('m1')
  t.false(await page.locator('#missed').isVisible())
  const sent = (): number =>
    cluster.metrics().socket.datagramBytesSent + cluster.metrics().socket.frameBytesSent
  // The playground cannot drain the taps while this blocks the event loop.
  for (const enough = sent() + 4 * 2 ** 20; sent() < enough;) {
    for (let n = 0; n < 100; n++) cluster.namespace('flood').state.set(`${n}`, 'x'.repeat(1_000))
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20)
  }
  await page.locator('#missed', { hasText: /The tap overflowed: [\d,]+ packet/ }).waitFor()
  t.true(playground.view.cluster.packetsMissed > 0)
})

test('the page writes a key, silences a member until it is dead, and splits and heals the cluster', async (t) => {
  const { page, playground, errors } = await open(t)
  const member = (name: string) => playground.experiment.fleet.node(name).cluster
  const all = ['m1', 'm2', 'm3', 'm4', 'm5']
  const press = (name: string) => page.getByRole('button', { name, exact: true }).click()
  const select = async (name: string): Promise<void> => {
    await page.locator(`[data-member=${name}] .name`).click()
    await page.locator('#selected', { hasText: name }).waitFor()
  }
  const write = async (name: string, key: string, value: string): Promise<void> => {
    await select(name)
    await page.getByLabel('Key', { exact: true }).fill(key)
    await page.getByLabel('Value').fill(value)
    await press('Write')
    await page.locator('#log', { hasText: `${name} wrote ${key} = ${value}` }).waitFor()
  }
  const shows = (selector: string, expected: () => string[]) =>
    until(async () => `${await page.locator(selector).allTextContents()}` === `${expected()}`, {
      everyMs: 200,
    })

  await write('m2', MARKUP, MARKUP)
  await page.locator('#panel-gossip dd', { hasText: '5 of 5' }).waitFor()
  for (const name of all) t.is(member(name).state.get(MARKUP), MARKUP)
  await shows('.has-write .name', () => all)
  t.is(await page.locator('#panel-gossip .lead code').textContent(), `${MARKUP} = ${MARKUP}`)

  await select('m3')
  await press('Silence')
  await page.getByText('m3 looks dead to 4 of 4 peers').waitFor()
  for (const name of ['m1', 'm2', 'm4', 'm5']) t.is(member(name).member('m3')?.liveness, 'dead')
  await page.getByRole('button', { name: 'm3: silenced, dead' }).waitFor()
  await page.locator('.band.suspect').first().waitFor({ state: 'attached' })
  // The four other members exchange heartbeats in six pairs.
  await until(async () => (await page.locator('#links line').count()) === 6, { everyMs: 200 })
  await press('Reconnect')
  await page.getByText('m3 looks alive to 4 of 4 peers').waitFor()

  await page.getByRole('tab', { name: 'Replicas' }).click()
  await press('Add 1,000 sample keys')
  await until(() => all.every((name) => member(name).state.size === 1_001 && member(name).size === 5))
  await press('Split')
  await until(() => all.every((name, at) => member(name).size === (at < 3 ? 3 : 2)))
  await write('m1', 'color', 'red')
  await write('m2', MARKUP, 'large')
  await write('m5', 'color', 'blue')
  await shows('.root code', () => ['m1', 'm4'].map((name) => member(name).root().slice(0, 8)))
  t.not(member('m1').root(), member('m4').root())
  await shows('#sides li', () =>
    ['m1', 'm4'].flatMap((name) =>
      member(name)
        .ring()
        .shares()
        .map(([owner, share]) => `${owner}${Math.round(100 * share)}%`),
    ),
  )
  await shows('.current tr:has(.differs) td', () => [
    ...[MARKUP, 'large', MARKUP, 'differs'],
    ...['color', 'red', 'blue', 'differs'],
  ])
  t.deepEqual([member('m1').state.get('color'), member('m4').state.get('color')], ['red', 'blue'])

  await press('Heal')
  await until(() => !playground.experiment.replicas.isRepairing && playground.view.walk, { everyMs: 200 })
  await page.getByRole('button', { name: 'Replay' }).waitFor()
  // The first session that moved a key is shown. Another one may have moved the other key.
  const moved = playground.view.walk?.keys.map(({ key }) => key) ?? []
  t.true(moved.length > 0 && moved.every((key) => [MARKUP, 'color'].includes(key)), `${moved}`)
  for (const key of moved) {
    t.true((await textsOf(page, '#walk')).join().includes(key))
    // The first two hex digits of a key's ID are its path from the root.
    const leaf = Math.floor((nativeOf(member('m1')).rumorOf(key)?.id ?? 0) / 2 ** 40)
    for (const node of [
      `[data-level="1"][data-index="${leaf >> 4}"]`,
      `[data-level="2"][data-index="${leaf}"]`,
    ])
      t.is(await page.locator(`.node.is-differs${node}`).count(), 2, 'one in each tree')
  }
  t.is(await page.locator('.node[data-level="1"]').count(), 32)
  t.is(await page.getByText('Gossip delivered the writes').count(), 0)
  t.true((await page.locator('.node.is-differs').count()) <= 2 * (1 + 2 + 2))
  await page.locator('#trees').getByText('both roots are equal').waitFor()
  t.is(await page.locator('.node.is-repaired[data-level="0"]').count(), 2)
  if (pictures) await page.screenshot({ path: `${pictures}/playground-roots.png` })
  await page.locator('#walk button').first().press('Enter')
  await until(async () => (await page.locator('.node.is-open').count()) === 16, { everyMs: 200 })
  t.is(await page.locator('.node.is-differs[data-level="0"]').count(), 2)

  await page.getByRole('tab', { name: 'Merkle' }).press('ArrowLeft')
  await page.getByText('equal roots after').waitFor()
  for (const name of all)
    t.deepEqual([member(name).state.get('color'), member(name).state.get(MARKUP)], ['blue', 'large'])
  await shows('.differences td:last-child', () => ['large last written by m2', 'blue last written by m5'])
  await shows('.moved', () => [`2 keys moved, of ${member('m1').state.size.toLocaleString('en')}`])
  await shows('.root code', () => [member('m5').root().slice(0, 8)])
  const { repairBytes = 0, stateBytes = 0 } = playground.view.partition.repair ?? {}
  t.true(repairBytes > 0 && repairBytes < stateBytes, `${repairBytes} of ${stateBytes} bytes`)

  t.is(await page.evaluate('window.hurt'), undefined)
  t.is(await page.locator('img').count(), 0)
  t.deepEqual(errors, [])
  for (const width of [1_280, 1_024, 390]) {
    await page.setViewportSize({ width, height: 768 })
    t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0, `${width} px`)
  }

  await page.getByLabel('Fanout').fill('99')
  await page.keyboard.press('Enter')
  await page.getByRole('alert').getByText('“Fanout” must be an integer in 1..16, got 99').waitFor()
  await until(async () => (await page.getByLabel('Fanout').inputValue()) === '3')
  await press('Textbook')
  await page.locator('#preset-textbook[aria-pressed=true]').waitFor()
  t.like(playground.experiment.settings, { model: 'exponential' })
  t.regex((await textsOf(page, '#options')).join(), /^Cluster\.start\(\{ gossip: \{ style: 'push-pull', /)
  t.is(await page.getByLabel('Phi model').inputValue(), 'exponential')
})

// The stories mostly wait, so they run side by side. Only one has a page, which costs more than its members.
test('a story plays from one click', async (t) => {
  const { page, errors } = await open(t)
  await page.getByRole('button', { name: 'Split and heal' }).click()
  await page.getByText('Finished.').waitFor({ timeout: STORY_TIMEOUT_MS })
  t.true(await page.locator('#trees .node.is-differs').first().isVisible())
  t.deepEqual(errors, [])
})

/** The comparison must show what the stories say: push wastes bytes on redundant copies. */
function checkCosts(t: ExecutionContext, { latest, byStyle }: View['gossip']): void {
  const bytesOf = (style: string): number =>
    byStyle.find(({ settings }) => settings.style === style)?.bytes ?? Number.NaN
  t.true(bytesOf('push') > bytesOf('pull'), `push ${bytesOf('push')}, pull ${bytesOf('pull')}`)
  const largest = Math.max(...(latest?.flights.map(({ bytes }) => bytes) ?? []))
  t.true(largest > 500 && largest <= 1_232, `${largest} bytes`)
}

for (const { id, title } of STORIES.filter((story) => story.id !== 'partition')) {
  ava(`the story "${title}" plays to its end`, async (t) => {
    t.timeout(900_000)
    const { playground, close } = await servePlayground({ port: 0, members: 1, html: Buffer.alloc(0) })
    t.teardown(close)
    await playground.act({ type: 'story', id })
    const step = () => playground.view.stories.current?.step
    await until(() => step() === null || step()?.includes('has stopped'), {
      timeoutMs: STORY_TIMEOUT_MS,
      everyMs: 1_000,
    })
    t.is(step(), null)
    if (id === 'modes') checkCosts(t, playground.view.gossip)
  })
}

ava('hearsay playground serves five members, and Ctrl+C leaves nothing behind', async (t) => {
  t.timeout(300_000)
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-playground-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const running = start(['playground'], { TMPDIR: directory, HOME: directory })
  t.teardown(() => running.process.kill('SIGKILL'))
  const [url = ''] = /http:\S+/.exec(await running.printed(/Ctrl\+C/)) ?? []
  t.regex(await (await fetch(url)).text(), /<title>hearsay playground/)
  const events = (await fetch(`${url}events`)).body?.pipeThrough(new TextDecoderStream()).getReader()
  let text = ''
  while (!text.includes('event: log')) text += (await events?.read())?.value
  t.is(text.match(/"condition":"running"/g)?.length, 5)
  const taken = await hearsay(['playground', '--members', '1', '--port', new URL(url).port])
  t.like(taken, { code: 1 })
  t.regex(taken.stderr, /cannot serve the playground on 127\.0\.0\.1:\d+: .*EADDRINUSE/)
  t.regex((await hearsay(['playground', '--members', '33'])).stderr, /--members must be a number in 1\.\.32/)
  // Interrupt it while a page is open and a story is starting members.
  await fetch(`${url}actions`, { method: 'POST', body: JSON.stringify({ type: 'story', id: 'textbook' }) })
  running.process.kill('SIGINT')
  t.like(await running.ended, process.platform === 'win32' ? { stderr: '' } : { code: 0, stderr: '' })
  t.deepEqual(readdirSync(directory), [])
})

ava('importing hearsay and hearsay/testing does not load the playground', (t) => {
  const script = `require('hearsay'), require('hearsay/testing'), JSON.stringify(Object.keys(require.cache))`
  const loaded: string[] = JSON.parse(
    execFileSync(process.execPath, ['-p', script], { cwd: root, encoding: 'utf8' }),
  )
  const hasPlayground = (file: string): boolean => /the playground/i.test(readFileSync(file, 'utf8'))
  const built = readdirSync(join(root, 'dist')).flatMap((name) =>
    /\.c?js$/.test(name) ? join(root, 'dist', name) : [],
  )
  t.true(loaded.length > 1 && built.some(hasPlayground))
  t.deepEqual([...loaded, ...built.filter((file) => file.endsWith('.bundle.js'))].filter(hasPlayground), [])
})
