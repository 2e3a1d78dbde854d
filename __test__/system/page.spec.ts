import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import ava, { type ExecutionContext } from 'ava'
import type { Browser, BrowserContextOptions, Page } from 'playwright-core'
import { cache } from '../../ts/cache/index.ts'
import { formatUtc } from '../../ts/common/plain.ts'
import { WORKERS_NAMESPACE } from '../../ts/coordination/lead-each/index.ts'
import { ANNOUNCEMENT_PREFIX, digestOf, pack } from '../../ts/coordination/lead-each/records.ts'
import { LEADERS_NAMESPACE, Leaders } from '../../ts/coordination/leaders.ts'
import { addProbe } from '../../ts/health/probes.ts'
import { Cluster, type HandlerOptions, type Held } from '../../ts/index.ts'
import { internalsOf } from '../../ts/internals.ts'
import { EVENTS } from '../../ts/members/events.ts'
import { reservedStateOf } from '../../ts/state/reserved.ts'
import { createTestCluster, type TestCluster } from '../../ts/testing.ts'
import { hasBrowser, launchBrowser } from '../support/browser.ts'
import { hearsay } from '../support/cli.ts'
import { contrastOf } from '../support/contrast.ts'
import { gate } from '../support/gate.ts'
import { hasProxy, startProxy } from '../support/haproxy.ts'
import { untilSettled, withStorage } from '../support/roster.ts'
import {
  createSteadyCluster,
  DEFAULT_DETECTION,
  extendLeases,
  makeSteady,
  PATIENT,
} from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

const MARKUP = '<img src=x onerror="window.hurt=1"><script>window.hurt=1</script>'

/** None if this machine lacks one. */
let browser: Browser | undefined
let tc: TestCluster
let url: string

// Serial, because a dozen open pages would starve each other on a busy machine.
const test = hasBrowser ? ava.serial : ava.serial.skip

extendLeases()

ava.before(async () => {
  if (!hasBrowser) return
  browser = await launchBrowser()
  tc = await createTestCluster(5, (i) => ({
    name: ['api-1', 'api-2', 'worker-1', 'worker-2', MARKUP][i] as string,
    tags: { role: i < 2 ? 'api' : 'worker', zone: `eu-1${'abc'[i % 3]}`, note: MARKUP },
  }))
  for (const member of tc.clusters) makeSteady(member)
  url = (await (tc.clusters[0] as Cluster).listen({ port: 0 })).url
})
ava.after.always(async () => {
  await browser?.close()
  await tc?.stopAll()
})

/** Opens a page until the end of the test. On a busy machine, a test outlasts the default timeouts. */
async function newPage(t: ExecutionContext, options?: BrowserContextOptions): Promise<Page> {
  t.timeout(600_000)
  const page = await (browser as Browser).newPage(options)
  page.setDefaultTimeout(90_000)
  // All members share this event loop, so none of them answers the page's polls during a stall.
  await page.route(/timeoutMs=/, (route) => {
    const patient = new URL(route.request().url())
    patient.searchParams.set('timeoutMs', String(PATIENT.timeoutMs))
    return route.continue({ url: patient.href })
  })
  t.teardown(() => page.close())
  return page
}

const pill = (page: Page, name: string) =>
  page.locator('.members tr', { hasText: name }).first().locator('.pill')

/** Pictures go to this folder, if it is set, for people to look at. */
const pictures = process.env.HEARSAY_PICTURES

test('a cluster of five loses a member and heals a cut, as text, by keyboard, in every form', async (t) => {
  const errors: string[] = []
  const open = async (width: number, colorScheme: 'light' | 'dark'): Promise<Page> => {
    const page = await newPage(t, { viewport: { width, height: 900 }, colorScheme })
    page.on('console', (message) => {
      if (message.type() === 'error') errors.push(`${message.location().url}: ${message.text()}`)
    })
    page.on('pageerror', (error) => void errors.push(error.message))
    await page.goto(url)
    await page.getByText('All 5 members see each other.').waitFor()
    return page
  }
  const pages = {
    'wide-light': await open(1_600, 'light'),
    'wide-dark': await open(1_600, 'dark'),
    'narrow-light': await open(400, 'light'),
    'narrow-dark': await open(400, 'dark'),
  }
  const picture = async (name: string): Promise<void> => {
    for (const [form, page] of Object.entries(pages)) {
      // Nothing may stand out to the side.
      t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0, `${name} ${form}`)
      if (pictures) await page.screenshot({ path: `${pictures}/${name}-${form}.png`, fullPage: true })
    }
  }
  const page = pages['wide-light']
  const self = tc.clusters[0] as Cluster
  await page.getByText(/All 5 had answered after \d+ ms/).waitFor()
  await page.getByText('gossip: tree').waitFor()
  t.true(await page.locator('.members tr', { hasText: 'worker-1' }).getByText('role=worker').isVisible())
  const shares = self.ring().shares()
  t.deepEqual(
    await page.locator('.ring li').allTextContents(),
    shares.map(([name, share]) => `${name}${(100 * share).toFixed(share < 0.1 ? 1 : 0)}%`),
  )
  await picture('healthy')
  for (const one of [page, pages['wide-dark']]) {
    await one.evaluate(`for (const kind of ['', 'alive', 'suspect', 'dead', 'missing'])
      document.body.append(element('b', { class: 'sample pill ' + kind }))`)
    for (const sample of await one.locator('.sample').all()) {
      const ratio = await contrastOf(sample)
      t.true(ratio >= 4.5, `${await sample.getAttribute('class')}: ${ratio}`)
    }
    await one.evaluate(`for (const sample of document.querySelectorAll('.sample')) sample.remove()`)
  }

  // By keyboard alone: to the members, open the first one's details, close them.
  await page.keyboard.press('Tab')
  t.is(await page.evaluate<string>('document.activeElement.textContent'), 'Skip to the members')
  await page.keyboard.press('Enter')
  const focused = (): Promise<string> => page.evaluate<string>('document.activeElement.textContent')
  for (let n = 0; n < 10 && (await focused()) !== 'api-1'; n++) await page.keyboard.press('Tab')
  await page.keyboard.press('Enter')
  t.true(await page.getByText(self.self.id).isVisible())
  await page.keyboard.press('Space')
  t.false(await page.getByText(self.self.id).isVisible())

  t.is(await page.evaluate('window.hurt'), undefined)
  t.is(await page.locator('img').count(), 0)
  t.true(await page.locator('.members button', { hasText: MARKUP }).isVisible())

  const users = cache(self, MARKUP.slice(0, 32), { load: () => 'x' })
  for (const _ of [1, 2]) await users.get('ada')
  await page
    .locator('.caches tr', { hasText: MARKUP.slice(0, 32) })
    .getByText('1 value, ')
    .waitFor()

  // The state: keys and values as text, in every form.
  self.state.set(MARKUP, { note: `${MARKUP}\u202e` })
  for (const one of Object.values(pages)) {
    const key = one.locator('.keys button', { hasText: MARKUP })
    await key.click()
    await one.locator('.keys pre', { hasText: '\\u202e' }).waitFor()
  }
  await picture('state')
  self.state.set(MARKUP, 'changed')
  await page.locator('.keys pre', { hasText: '"changed"' }).waitFor()
  await page.locator('.keys .preview', { hasText: '"changed"' }).waitFor()
  await page.getByLabel('Show keys with this prefix').fill('flags/')
  await page.getByText('no keys that begin with flags/').waitFor()
  t.is(await page.evaluate('window.hurt'), undefined)

  // A key can be deleted between its listing and the request for its open value.
  const valueUrl = new URL(`v1/state/${encodeURIComponent(MARKUP)}`, url).href
  const reader = pages['wide-dark']
  await reader.route(valueUrl, (route) => {
    self.state.delete(MARKUP)
    return route.continue()
  })
  const notFound = reader.waitForResponse(
    (response) => response.url() === valueUrl && response.status() === 404,
  )
  self.state.set(MARKUP, 'last')
  await notFound
  await reader.locator('.keys button', { hasText: MARKUP }).waitFor({ state: 'hidden' })

  // Memory, slow calls and topics: each name as text, and the payloads of a followed topic too.
  self.state.set(`${MARKUP}/big`, 'x'.repeat(5_000))
  await page.locator('.prefixes button', { hasText: MARKUP.slice(0, 20) }).click()
  await page.locator('.largest tr', { hasText: `${MARKUP}/big` }).waitFor()
  self.state.delete(`${MARKUP}/big`)
  await t.throwsAsync(self.state.spread(MARKUP, { others: 9, timeoutMs: 200 }))
  await page.locator('.slow tr', { hasText: MARKUP }).getByText('spread on api-1').waitFor()
  const publishing = setInterval(() => tc.clusters[1]?.broadcast(MARKUP, MARKUP), 50)
  t.teardown(() => clearInterval(publishing))
  await page.locator('.topics button', { hasText: MARKUP }).click()
  await page.locator('#followed pre', { hasText: `api-2 ${JSON.stringify(MARKUP)}` }).waitFor()
  await picture('topics')
  clearInterval(publishing)
  await page.getByRole('button', { name: 'Close' }).click()
  t.is(await page.locator('img').count(), 0)

  // A lock is shown with its holder until it is given back.
  const held = await self.lock(MARKUP, PATIENT)
  await page.locator('.locks tr', { hasText: MARKUP }).getByText('api-1', { exact: true }).waitFor()
  await page.locator('.voters tr', { hasText: 'coordinator' }).getByText('api-1', { exact: true }).waitFor()
  await picture('locks')
  await held.release()
  await page.locator('.locks').waitFor({ state: 'hidden' })
  t.is(await page.evaluate('window.hurt'), undefined)

  await tc.kill(3)
  await page.locator('.members .pill.suspect, .members .pill.dead').first().waitFor()
  // The table and the row of this member in "Who sees whom" say the same at every moment.
  const [listed, seen] = await page.evaluate<[string[], string[]]>(`[
    [...document.querySelectorAll('.members tbody tr')].map((row) => row.querySelector('.pill').textContent[0]),
    [...[...document.querySelectorAll('.views tbody tr')].find((row) => row.textContent.includes('api-1')).querySelectorAll('.cell')].map((cell) => cell.textContent),
  ]`)
  t.deepEqual(seen, listed)
  t.true(listed.some((mark) => mark !== '●'))
  await pill(page, 'worker-2').getByText('dead').waitFor()
  await page.getByText(/cluster: 4 alive, 1 dead/).waitFor()
  await page.locator('.log li', { hasText: /worker-2 was declared dead: suspected by / }).waitFor()
  await page.getByText('Only 4 of 5 members see each other. 1 member has exited, or is across').waitFor()

  tc.partition([0, 1], [2, 4])
  await pill(page, 'worker-1').getByText('dead').waitFor()
  await page.getByText('Only 2 of 5 members see each other. 3 members have exited, or are across').waitFor()
  await until(async () => (await page.locator('.ring li').count()) === 2)
  await picture('cut')
  tc.heal()
  await pill(page, 'worker-1').getByText('alive').waitFor()
  await page.getByText('Only 4 of 5 members see each other. 1 member has exited, or is across').waitFor()
  await page.locator('.log li', { hasText: /worker-1 is back/ }).waitFor()
  self.state.set('flags/beta', { on: true })
  await page.locator('.tile', { hasText: 'Keys in the state' }).getByText('1', { exact: true }).waitFor()
  await page.locator('.log li', { hasText: 'a partition healed' }).waitFor()
  await picture('healed')

  await page.getByLabel('Show members with this').fill('role=api')
  await until(async () => (await page.locator('.members tbody tr').count()) === 2)
  // The browser logs every 404, including that of the deleted key.
  const unexpected = errors.filter((error) => !(error.startsWith(`${valueUrl}: `) && error.includes(' 404 ')))
  t.deepEqual(unexpected, [])
})

test('a member with a token asks for it once', async (t) => {
  const { url } = await (tc.clusters[1] as Cluster).listen({ port: 0, token: 'let-me-in' })
  const page = await newPage(t)
  await page.goto(url)
  const secret = page.getByLabel('This member requires a token')
  await secret.waitFor()
  t.false(await page.locator('#token').getByRole('alert').isVisible())
  await secret.fill('wrong')
  await page.keyboard.press('Enter')
  await page.getByText('wrong token').waitFor()
  t.regex(await page.locator('#token').innerText(), /did not accept the token/)
  await secret.fill('let-me-in')
  await page.keyboard.press('Enter')
  await page.getByText('api-2', { exact: true }).first().waitFor()
  await page.reload()
  await page.getByRole('heading', { name: 'Members' }).waitFor()
  t.false(await secret.isVisible())
})

/** Serves a member's page. While `isFrozen`, connections stay open and nothing is sent, as with a paused process. */
async function serve(t: ExecutionContext, member: Cluster, options: HandlerOptions) {
  const handler = await member.requestHandler(options)
  const served = { url: '', isFrozen: false, streams: new Set<ServerResponse>(), requestedStreams: 0 }
  const server = createServer((request, response) => {
    if (request.url?.startsWith('/v1/events')) {
      served.requestedStreams++
      served.streams.add(response.once('close', () => served.streams.delete(response)))
      const write = response.write.bind(response)
      response.write = (text: string) => served.isFrozen || write(text)
    }
    if (!served.isFrozen) handler(request, response)
  })
  t.teardown(() => void server.close().closeAllConnections())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  served.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  return served
}

test('a silent member makes the whole page stale, until it answers again', async (t) => {
  await using own = await createTestCluster(1, { logger: {} })
  const [self] = own.clusters as [Cluster]
  const served = await serve(t, self, { authorize: () => true })
  const page = await newPage(t)
  // The page's clock advances only with the samples, so that a stall of this machine is no silence.
  await page.clock.install({ time: 0 })
  await page.clock.pauseAt(3_600_000)
  await page.goto(served.url)
  // An idle cluster is not silent: this takes longer than the timeout.
  const countSamples = () => page.evaluate<number>('state.phi.get(state.self)?.length ?? 0')
  for (let second = 0; second < 8; second++) {
    const before = await countSamples()
    await until(async () => (await countSamples()) > before, { everyMs: 250 })
    await page.clock.runFor(1_000)
  }
  await page.getByText('this member: healthy').waitFor()
  t.is(served.requestedStreams, 1)

  served.isFrozen = true
  await page.clock.resume()
  const stale = page.getByText('Everything below is stale: m0 last answered at')
  await stale.waitFor()
  // A search draws the page again, and its request gets no response.
  await page.getByLabel('Show members with this').fill('m0')
  await page.getByLabel('Show keys with this prefix').fill('k')
  await until(() => served.requestedStreams >= 3)
  t.notRegex(await page.locator('header').innerText(), /healthy|alive|alone|updating live/)
  if (pictures) await page.screenshot({ path: `${pictures}/stale.png` })

  self.state.set('k', 1)
  served.isFrozen = false
  await page.getByText('updating live').waitFor()
  await page.getByText('this member: healthy').waitFor()
  await page.getByText('1 key that begin').waitFor()
  await stale.waitFor({ state: 'hidden' })
})

test('the count of all keys is updated while a prefix is typed', async (t) => {
  await using own = await createTestCluster(1, { logger: {} })
  const [self] = own.clusters as [Cluster]
  const page = await newPage(t)
  await page.goto((await self.listen({ port: 0 })).url)
  await page.getByLabel('Show keys with this prefix').fill('flags/')
  await page.getByText('no keys that begin with flags/').waitFor()
  for (const key of ['flags/a', 'flags/b', 'other']) self.state.set(key, 1)
  await page.getByText('2 keys that begin with flags/').waitFor()
  await page.locator('.tile', { hasText: 'Keys in the state' }).getByText('3', { exact: true }).waitFor()
  t.is(await page.locator('.keys li').count(), 2)
})

test('a malformed token keeps the form, Open starts one stream, and the token can be changed', async (t) => {
  const [token, readToken] = ['the-token-for-full-access', 'the-token-for-reading']
  await using own = await createTestCluster(1, { logger: {} })
  const served = await serve(t, own.clusters[0] as Cluster, { token, readToken })
  const page = await newPage(t)
  await page.goto(served.url)
  const secret = page.getByLabel('This member requires a token')
  await secret.fill(`“${readToken}”`)
  await page.keyboard.press('Enter')
  await page.getByText('Remove any curly quotes').waitFor()
  if (pictures) await page.screenshot({ path: `${pictures}/token.png` })
  await page.reload()

  await secret.fill(` ${readToken} `)
  await page.evaluate(`for (const _ of [1, 2]) $('#token button').click()`)
  await until(() => page.evaluate<boolean>('state.before !== null'))
  await until(() => served.streams.size === 1)

  await page.getByRole('button', { name: 'Change token' }).click()
  await until(() => served.streams.size === 0)
  t.false(await page.locator('main').isVisible())
  await secret.fill(token)
  await page.keyboard.press('Enter')
  await page.getByText('updating live').waitFor()
  if (pictures) await page.screenshot({ path: `${pictures}/signed-in.png` })
  // After a stall, the page replaces its stream.
  await until(() => served.streams.size === 1)
  t.deepEqual(
    [...served.streams].map(({ req }) => req.headers.authorization),
    [`Bearer ${token}`],
  )
})

test('a replaced member and steady writes leave nothing red, and a replica that stays behind does', async (t) => {
  await using own = await createTestCluster(3, (i) => ({
    name: ['web-a', 'constructor', 'web-c', 'web-d'][i] as string,
    logger: {},
  }))
  const self = own.clusters[0] as Cluster
  const page = await newPage(t, { viewport: { width: 1_400, height: 900 } })
  const errors: string[] = []
  page.on('pageerror', (error) => void errors.push(error.message))
  await page.goto((await self.listen({ port: 0 })).url)
  await own.kill(2)
  await page.getByText(/cluster: 2 alive, 1 dead/).waitFor()
  await own.add()
  await pill(page, 'web-c').getByText('replaced').waitFor()
  await page.getByText('cluster: all 3 alive').waitFor()
  await page.getByText('3 of 3', { exact: true }).waitFor()
  if (pictures) await page.screenshot({ path: `${pictures}/replaced.png` })

  // The replacement can hear of the dead member, and miss it. Only a peer that ran before the death may know better.
  const missedBy = (peer: string) =>
    page.evaluate<string[]>(`{
      const { reports } = state
      state.reports = new Map([['${peer}', { missing: ['web-c'] }]])
      const absent = absentMembers()
      state.reports = reports
      absent
    }`)
  t.deepEqual([await missedBy('web-d'), await missedBy('constructor')], [[], ['web-c']])

  // Rounds of reports with a chosen clock, in one turn of the page, so that no real round comes between them.
  const rounds = (roots: string[]) =>
    page.evaluate<[string, number, string]>(`{
      const report = state.reports.get('web-a')
      let now = 0
      performance.now = () => now
      for (const root of ${JSON.stringify(roots)}) {
        now += 10_000
        state.round = [{ from: 'web-a', value: { ...report, root: 'own' + now } }, { from: 'web-d', value: { ...report, root } }]
        take('reported', {})
      }
      delete performance.now
      drawTiles()
      drawMembers()
      ;[rows.get('web-d').cells.replica.textContent, document.querySelectorAll('.bad, .pill.dead').length, $('#tiles').textContent]
    }`)
  const [status, red, tiles] = await rounds(['1', '2', '3', '4'])
  t.deepEqual([status, red], ['catching up', 0])
  t.deepEqual(tiles.match(/changes?\b/g), ['changes'])
  t.like(await rounds(['5', '5', '5']), ['behind', 2])
  t.deepEqual(errors, [])
})

test('without a quorum, that problem comes first, and the last known locks stay listed', async (t) => {
  await using own = await createTestCluster(3, { logger: {} })
  const [self, , holder] = own.clusters as [Cluster, Cluster, Cluster]
  await holder.lock('export', PATIENT)
  await until(() => self.voters().length === 3)
  const page = await newPage(t, { viewport: { width: 390, height: 900 } })
  await page.goto((await self.listen({ port: 0 })).url)
  await page.locator('.locks tr', { hasText: 'export' }).waitFor()
  own.isolate(0)
  await page.getByText('cluster: 1 alive, 2 dead').waitFor()
  await page.getByText('this member: no quorum').waitFor()
  t.regex(await page.locator('#problems li').first().innerText(), /^no lock can be granted without a quorum/)
  t.regex(await page.locator('.locks').innerText(), /export.*m2 \(last seen/s)
  t.regex(await page.locator('#tiles').innerText(), /1 of 3\s+2 did not answer/)
  t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0)
})

test('a phone shows a long topic within its width, code in problems, and aligned sizes with bars', async (t) => {
  await using own = await createTestCluster(1, { logger: {}, gossip: { style: 'pull' } })
  const [self] = own.clusters as [Cluster]
  const topic = 'x'.repeat(250)
  self.state.set('large/1', 'x'.repeat(75_000))
  self.state.set('small/1', 'x'.repeat(25_000))
  addProbe(self, () => ({ code: 'storage-failing', detail: `check \`${MARKUP}\``, facts: {} }))
  const publishing = setInterval(() => own.running[0]?.broadcast(topic, 1), 50)
  t.teardown(() => clearInterval(publishing))
  const page = await newPage(t, { viewport: { width: 390, height: 900 } })
  await page.goto((await self.listen({ port: 0 })).url)
  await page.getByText('gossip: pull').waitFor()
  await page.locator('.topics button').click()
  clearInterval(publishing)
  t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0)
  t.true((await page.locator('#problems code').allTextContents()).includes(MARKUP))
  await page.locator('.prefixes').getByTitle('75% of the state').waitFor()
  const edges = `[...document.querySelectorAll('.bar')].map((bar) => bar.getBoundingClientRect().right)`
  t.is(new Set(await page.evaluate<number[]>(edges)).size, 1)
})

test('large values delay the next previews, but not those of another prefix', async (t) => {
  await using own = await createTestCluster(1, { logger: {} })
  const [self] = own.clusters as [Cluster]
  for (const key of ['large/1', 'large/2']) self.state.set(key, 'x'.repeat(900_000))
  self.state.set('small', 'short')
  const page = await newPage(t)
  // With a stopped clock, no delay ever passes.
  await page.addInitScript('performance.now = () => 1')
  await page.goto((await self.listen({ port: 0 })).url)
  await page.locator('.keys .preview', { hasText: '"xxx' }).first().waitFor()
  await page.getByLabel('Show keys with this prefix').fill('small')
  await page.locator('.keys .preview', { hasText: '"short"' }).waitFor()
  t.is(await page.locator('.keys li').count(), 1)
})

test('pod names are shown whole, and an isolated member shows no peer as alive', async (t) => {
  const name = (i: number) => `checkout-service-api-7d9f8c6b54-${['x2k9p', 'x7mqz', 'zb4tw'][i]}`
  await using own = await createTestCluster(3, (i) => ({ name: name(i), profile: 'lan', logger: {} }))
  const [self] = own.clusters as [Cluster]
  const page = await newPage(t)
  await page.goto((await self.listen({ port: 0 })).url)
  await page.getByText('All 3 members see each other.').waitFor()
  for (const width of [390, 1_400]) {
    await page.setViewportSize({ width, height: 900 })
    const clipped = `[...document.querySelectorAll('html, tbody th, td')].filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent)`
    t.deepEqual(await page.evaluate(clipped), [])
  }
  own.isolate(0)
  await page.locator('#problems', { hasText: 'no other member has answered' }).waitFor()
  const green = `[...document.querySelectorAll('.members .alive, .cell.alive, #cluster.alive')].length`
  t.is(await page.evaluate(green), 2, 'only its own row and its own cell')
  if (pictures) await page.screenshot({ path: `${pictures}/isolated.png` })
  own.heal()
  await page.getByText('cluster: all 3 alive').waitFor()
})

const keysOf = (count: number) => Array.from({ length: count }, (_, i) => `p${i}`)
const idle = (_key: string, { signal }: Held) => (signal.aborted ? undefined : once(signal, 'abort'))

/** Checks that the page fits a phone and a desktop, and saves pictures of both. */
async function checkWidths(t: ExecutionContext, page: Page, name: string): Promise<void> {
  for (const width of [390, 1_400]) {
    await page.setViewportSize({ width, height: 900 })
    t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0, `${name} ${width}`)
    if (pictures) await page.screenshot({ path: `${pictures}/${name}-${width}.png`, fullPage: true })
  }
}

test('a job is one line that opens to 10,000 keys, which are sent only while it is open', async (t) => {
  await using own = await createSteadyCluster(3, { logger: {} })
  const [observer, ...workers] = own.clusters as [Cluster, Cluster, Cluster]
  const page = await newPage(t)
  // The records of a running job. Its 10,000 real locks would cost a minute of CPU time.
  const list = { token: 1, keys: pack(keysOf(10_000).map(digestOf)) }
  reservedStateOf(observer, WORKERS_NAMESPACE).set(`${ANNOUNCEMENT_PREFIX}\0orders/seat`, list)
  const namespace = { state: reservedStateOf(observer, LEADERS_NAMESPACE) }
  const announcers = workers.map((worker) => new Leaders(worker, () => namespace))
  for (const [at, key] of keysOf(10_000).entries()) announcers[at % 2]?.announce('', `orders/${key}`, 1)
  workers[0].leadEach('orders', [], idle)
  await workers[0].lock('export', PATIENT)
  const requests: string[] = []
  page.on('request', (request) => void requests.push(new URL(request.url()).pathname))
  await page.goto((await observer.listen({ port: 0 })).url)
  await page.getByText('10,000 keys, all have a worker').waitFor()
  t.deepEqual(await page.locator('.workers > span').allTextContents(), ['m1: 5,000', 'm2: 5,000'])
  await page.locator('.locks tr', { hasText: 'export' }).waitFor()
  t.is(await page.locator('.locks tbody tr').count(), 1)
  t.false(requests.includes('/v1/jobs/'))

  await page.getByRole('button', { name: 'orders' }).click()
  await page.getByText('10,000 shown').waitFor()
  const listed = `[...document.querySelectorAll('.job li')].map((line) => line.firstChild.textContent)`
  t.deepEqual(await page.evaluate(listed), keysOf(10_000))
  await checkWidths(t, page, 'job')
  await page.setViewportSize({ width: 390, height: 700 })
  const last = page.locator('.job ol:last-child li:last-child')
  // The browser lays out a block of keys only in a later frame, which can move the last key out of view again.
  await until(() => last.scrollIntoViewIfNeeded().then(() => last.innerText()))
  t.regex(await last.innerText(), /^p9999\s+m[12]$/)
  if (pictures) await page.screenshot({ path: `${pictures}/job-end.png` })
  await page.getByLabel('Search the keys of orders').fill('p999')
  await page.getByText('11 shown').waitFor()
  t.false(await page.locator('#problems').getByText('the job').isVisible())
})

const proxyTest = hasProxy ? test : ava.serial.skip

proxyTest(
  'behind a proxy with a path prefix, the page shows a stuck key and a stuck roster change',
  async (t) => {
    const storage = withStorage(t)
    await using own = await createSteadyCluster(3, (i) => ({ ...storage(i), ...DEFAULT_DETECTION }))
    await settleVoters(own.clusters)
    makeSteady(await own.add())
    const [observer, a, b, c] = own.clusters as [Cluster, Cluster, Cluster, Cluster]
    const [name, database] = [MARKUP.replaceAll('/', ''), gate()]
    t.teardown(database.open)
    const stuck = a.leadEach(name, [MARKUP, 'p1'], (key, held) =>
      key === MARKUP ? database.opened : idle(key, held),
    )
    await until(() => stuck.keys.length === 2)
    const rosters = [a, c].map((member) => member.roster(MARKUP))
    await Promise.all(rosters.map((roster) => roster.join(() => {}, PATIENT)))
    await untilSettled(rosters, 'm1 m3')

    const token = 'the-token-for-full-access'
    const server = await observer.listen({ port: 0, token })
    const page = await newPage(t)
    const failed: string[] = []
    page.on('pageerror', (error) => void failed.push(error.message))
    page.on('response', (response) => void (response.status() === 404 && failed.push(response.url())))
    await page.goto(await startProxy(t, server.port, '/ops/cluster'))
    await page.getByLabel('This member requires a token').fill(token)
    await page.keyboard.press('Enter')
    await page.getByText('cluster: all 4 alive').waitFor()
    await page.getByText('No change is pending.').waitFor()
    await page.getByText('2 keys, all have a worker').waitFor()
    t.false(await page.locator('#ring').isVisible())

    // A member that has left is not dead, so only the roster shows that it is missing.
    await c.leave()
    await b.roster(MARKUP).join(() => {}, PATIENT)
    b.leadEach(name, [MARKUP, 'p1'], idle)
    void stuck.stop()
    await page.getByText('A change is pending, and waits for m3.').waitFor()
    await page.getByText('cluster: 3 alive, 1 missing').waitFor()
    t.regex(await page.locator('.roster').innerText(), /Missing: m3\..*m2\s+joining\s+0\.0% → \d\d\.\d%/s)
    t.is(await page.locator('.roster tr', { hasText: 'm3' }).locator('td').nth(1).innerText(), 'missing')
    t.is(await pill(page, 'm3').innerText(), '✕ missing')
    // This member has not opened the roster. Its problem is listed once, also when health has it too.
    const commands = page.locator('#problems .command', { hasText: '--roster' })
    const removal = [`hearsay ring --roster '${MARKUP}' --remove m3`]
    t.deepEqual(await commands.allTextContents(), removal)
    observer.roster(MARKUP)
    const isReported = `state.health.problems.some(({ code }) => code === 'roster-member-missing')`
    await until(() => page.evaluate<boolean>(`drawHealth(), ${isReported}`), { everyMs: 200 })
    t.deepEqual(await commands.allTextContents(), removal)
    await page.locator('#problems', { hasText: `the job ${name} has keys without a worker` }).waitFor()
    await page.locator('.job .opens').click()
    await page.getByLabel('only without a worker').check()
    await page.locator('.job li', { hasText: `${MARKUP}no worker: still stopping on m1` }).waitFor()
    t.is(await page.locator('.job li').count(), 1)
    await checkWidths(t, page, 'stuck')

    database.open()
    await b.roster(MARKUP).remove('m3', PATIENT)
    await page.getByText('2 keys, all have a worker').waitFor()
    await page.getByText('cluster: all 3 alive').waitFor()
    await until(async () => !/the job|the roster/.test(await page.locator('#problems').innerText()), {
      everyMs: 200,
    })
    t.is(await page.locator('.members .missing').count(), 0)
    t.is(await page.locator('img').count(), 0)
    t.deepEqual(failed, [])
    await server.close()
    await page.getByText('a proxy answered with the status 503').waitFor()
  },
)

test('after a restart with default names, no page hides a death, until a replacement starts', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const start = () => Cluster.start({ seeds: [a.self.address], logger: {} })
  await using b = await start()
  await using c = await start()
  const { name } = c.self
  await a.waitFor({ members: 3, ...PATIENT })
  await c.stop()
  await until(() => a.member(name)?.liveness === 'dead')
  await b.leave()
  // A member that joins within a few seconds of a death still hears of it.
  await (await start()).leave()
  await sleep(5_000)
  await using restarted = await start()
  const [old, young] = [await newPage(t), await newPage(t)]
  await old.goto((await a.listen({ port: 0 })).url)
  await old.getByText('cluster: 2 alive, 1 dead').waitFor()

  await young.addInitScript(`new MutationObserver(() => {
    window.wasGreen ||= document.querySelector('#cluster.alive') !== null
  }).observe(document, { subtree: true, attributes: true })`)
  await young.goto((await restarted.listen({ port: 0 })).url)
  await young.getByText('cluster: 2 alive, 1 missing').waitFor()
  await young.getByText(`${name} is missing, according to ${a.self.name}`).waitFor()
  await young.getByText('Only 2 of 3 members see each other.').waitFor()
  t.false(await young.evaluate('window.wasGreen'))
  await young.locator('.members tr', { hasText: `${name}missing according to ${a.self.name}` }).waitFor()
  t.is(await pill(young, name).innerText(), '✕ missing')
  t.is(await pill(old, name).innerText(), '✕ dead')
  await checkWidths(t, young, 'restarted')

  await using _replacement = await start()
  for (const page of [old, young]) await page.getByText('cluster: all 3 alive').waitFor()
  t.is(await young.locator('.members .missing').count(), 0)
})

test('a job outlasts its killed worker, whose death is shown with a command, and in UTC', async (t) => {
  await using own = await createSteadyCluster(3, { logger: {}, ...DEFAULT_DETECTION })
  await settleVoters(own.clusters)
  const worker = makeSteady(await own.add())
  const observer = own.clusters[0] as Cluster
  const job = worker.leadEach('orders', keysOf(3), idle)
  await until(() => job.keys.length === 3 && observer.root() === worker.root())
  const page = await newPage(t, { timezoneId: 'Asia/Kolkata' })
  await page.goto((await observer.listen({ port: 0 })).url)
  await page.getByText('3 keys, all have a worker').waitFor()

  await own.kill(3)
  await page.getByText('3 keys, 3 without a worker').waitFor()
  await page.locator('.workers', { hasText: 'm3: dead' }).waitFor()
  await page.locator('.job .opens').click()
  await page.getByText('3 shown').waitFor()
  t.deepEqual(
    await page.locator('.job li').allTextContents(),
    keysOf(3).map((key) => `${key}no worker`),
  )
  await page.locator('#problems', { hasText: 'Restart or replace its dead workers: m3.' }).waitFor()
  const death = page.locator('#problems li', { hasText: /^m3 at .* has been dead since .* UTC/ })
  t.deepEqual(await death.locator('.command').allTextContents(), ['hearsay force-leave --yes m3'])
  const [goneAt, since] = await page.evaluate<[number, string]>(
    `drawMembers(), [state.members.get('m3').goneAt, rows.get('m3').sub.textContent]`,
  )
  t.true(since.endsWith(`dead since ${formatUtc(goneAt)}`), since)
  const time = page.locator('.log li', { hasText: 'm3 was declared dead' }).last().locator('time')
  t.is(await time.innerText(), (await time.getAttribute('datetime'))?.slice(11, 19) ?? '')
  await checkWidths(t, page, 'dead-worker')
  // Neither prose about hearsay nor a member's name is a command.
  const remedies = `[['Fix DNS. hearsay retries.'], ['Reconnect first: hearsay x may run.', 'hearsay x']]`
  t.true(await page.evaluate(`${remedies}.every((one) => withCommand(...one).length === 1)`))

  await observer.forceLeave('m3')
  await page.locator('#jobs').waitFor({ state: 'hidden' })
})

test('the traffic includes messages, and the log explains each event in words', async (t) => {
  await using own = await createSteadyCluster(2, { logger: {} })
  const [self, other] = own.clusters as [Cluster, Cluster]
  const page = await newPage(t)
  const { url } = await self.listen({ port: 0 })
  await page.goto(url)
  await until(() => page.evaluate<boolean>('state.sample !== null'))
  const totals = () => page.evaluate<[number, number]>('[state.sample.bytesSent, state.sample.bytesReceived]')
  other.respond('echo', () => 'x'.repeat(500_000))
  await self.request('m1', 'echo', 'x'.repeat(900_000), PATIENT)
  await until(async () => (await totals())[1] > 500_000, { everyMs: 200 })
  const [sent, received] = await totals()
  // After a stall, the request and its answer are sent more than once.
  t.true(sent > 900_000 && received < sent * 0.6, `${sent} B sent, ${received} B received`)
  const { stdout } = await hearsay(['info'], { HEARSAY_HTTP: url })
  const [, amount, unit] = /^sent +([.\d]+) ([kM])B/m.exec(stdout) ?? []
  const printed = Number(amount) * (unit === 'M' ? 1e6 : 1e3)
  t.true(printed >= 900_000, stdout)
  // The command rounds, and the page shows the same total with its next sample.
  await until(async () => Math.abs((await totals())[0] - printed) < 100_000, { everyMs: 200 })

  const logged = Object.keys(EVENTS).filter((name) => !['problem', 'problemEnded', 'error'].includes(name))
  t.deepEqual(await page.evaluate(`${JSON.stringify(logged)}.filter((name) => !(name in TEXTS))`), [])
  internalsOf(self).log?.write('warn', { member: 'm0' }, 'declaredDead')
  await page.locator('.log li', { hasText: 'other members declared this member dead' }).waitFor()
})
