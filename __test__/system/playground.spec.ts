// The playground's page in a browser, checked against the members behind it, and the command that serves it.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import ava, { type ExecutionContext } from 'ava'
import type { Browser } from 'playwright-core'
import { servePlayground } from '../../ts/playground/server.js'
import { STORIES } from '../../ts/playground/stories.js'
import { hasBrowser, launchBrowser } from '../support/browser.js'
import { hearsay, start } from '../support/cli.js'
import { until } from '../support/until.js'

const MARKUP = '<img src=x onerror="window.hurt=1">'
const root = fileURLToPath(new URL('../..', import.meta.url))
const test = hasBrowser ? ava : ava.skip

let browser: Browser | undefined
ava.before(async () => {
  if (hasBrowser) browser = await launchBrowser()
})
ava.after.always(() => browser?.close())

/** Opens a playground of five members until the end of the test. */
async function open(t: ExecutionContext) {
  t.timeout(900_000)
  const html = readFileSync(join(root, 'dist/playground.html'))
  const { url, playground, close } = await servePlayground({ port: 0, members: 5, html })
  t.teardown(close)
  const page = await (browser as Browser).newPage({ viewport: { width: 1_366, height: 768 } })
  t.teardown(() => page.close())
  page.setDefaultTimeout(180_000)
  const errors: string[] = []
  page.on('pageerror', (error) => void errors.push(error.message))
  page.on('console', (message) => void (message.type() === 'error' && errors.push(message.text())))
  await page.goto(url)
  return { page, playground, errors }
}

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

  await page.getByRole('tab', { name: 'Ring and repair' }).click()
  await press('Add 1,000 sample keys')
  await until(() => all.every((name) => member(name).state.size === 1_001 && member(name).size === 5))
  await press('Split')
  await write('m1', 'color', 'red')
  await write('m2', 'size', 'large')
  await write('m5', 'color', 'blue')
  await until(() => member('m1').size === 3 && member('m4').size === 2)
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
    'color',
    'red',
    'blue',
    'differs',
    'size',
    'large',
    'no value',
    'differs',
  ])
  t.deepEqual([member('m1').state.get('color'), member('m4').state.get('color')], ['red', 'blue'])

  await press('Heal')
  await page.getByText('equal roots after').waitFor()
  for (const name of all)
    t.deepEqual([member(name).state.get('color'), member(name).state.get('size')], ['blue', 'large'])
  await shows('.differences td:last-child', () => ['blue last written by m5', 'large last written by m2'])
  await shows('.moved', () => [`2 keys moved, of ${member('m1').state.size.toLocaleString('en')}`])
  await shows('.root code', () => [member('m5').root().slice(0, 8)])
  const { repairBytes = 0, stateBytes = 0 } = playground.view.partition.repair ?? {}
  t.true(repairBytes > 0 && repairBytes < stateBytes, `${repairBytes} of ${stateBytes} bytes`)

  t.is(await page.evaluate('window.hurt'), undefined)
  t.is(await page.locator('img').count(), 0)
  t.deepEqual(errors, [])
  for (const width of [1_366, 1_024, 400]) {
    await page.setViewportSize({ width, height: 768 })
    t.is(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), 0, `${width} px`)
  }

  await page.getByLabel('Fanout').fill('99')
  await page.keyboard.press('Enter')
  await page.getByRole('alert').getByText('fanout must be an integer in 1..16, got 99').waitFor()
  await until(async () => (await page.getByLabel('Fanout').inputValue()) === '3')
  await press('Textbook')
  await page.locator('#preset-textbook[aria-pressed=true]').waitFor()
  t.like(playground.experiment.settings, { model: 'exponential' })
  t.is(await page.getByLabel('Phi model').inputValue(), 'exponential')
})

// The stories mostly wait, so they run side by side. Only one has a page, which costs more than its members.
test('a story plays from one click', async (t) => {
  const { page, errors } = await open(t)
  await page.getByRole('button', { name: 'Split and heal' }).click()
  await page.getByText('Finished.').waitFor()
  t.true(await page.getByText('last written by m5').isVisible())
  t.deepEqual(errors, [])
})

for (const { id, title } of STORIES.filter((story) => story.id !== 'partition')) {
  ava(`the story "${title}" plays to its end`, async (t) => {
    t.timeout(900_000)
    const { playground, close } = await servePlayground({ port: 0, members: 1, html: Buffer.alloc(0) })
    t.teardown(close)
    await playground.act({ type: 'story', id })
    const step = () => playground.view.stories.current?.step
    await until(() => step() === null || step()?.includes('has stopped'), {
      timeoutMs: 600_000,
      everyMs: 1_000,
    })
    t.is(step(), null)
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
