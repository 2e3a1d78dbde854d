import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { hasBrowser, launchBrowser } from '../support/browser.js'

const file = fileURLToPath(new URL('../../examples/chat/server.mjs', import.meta.url))
const children: ChildProcess[] = []

/** A server of the example, as a process of its own. */
async function start(seeds = ''): Promise<{ child: ChildProcess; url: string; seed: string }> {
  const child = fork(file, { env: { ...process.env, SEEDS: seeds } })
  children.push(child)
  const [{ url, seed }] = await once(child, 'message')
  return { child, url, seed }
}

test.after.always(() => {
  for (const child of children) child.kill('SIGKILL')
})

const inBrowser = hasBrowser ? test : test.skip
inBrowser('browsers show who is online, with two tabs, two servers, and one that is killed', async (t) => {
  const browser = await launchBrowser()
  t.teardown(() => browser.close())
  const first = await start()
  const second = await start(first.seed)
  const open = async (url: string, user: string) => {
    const page = await browser.newPage()
    await page.goto(`${url}/?user=${encodeURIComponent(user)}`)
    return page
  }
  const eve = await open(first.url, 'eve')
  const sees = (people: string) => eve.locator('#online', { hasText: new RegExp(`^${people}$`) }).waitFor()
  // The page has loaded before its first list comes.
  await sees('eve')
  /** What has been shown as online since, each list once. */
  const shown: string[] = []
  await eve.exposeFunction('note', (text: string) => void (text !== shown.at(-1) && shown.push(text)))
  await eve.evaluate(`{
    const online = document.getElementById('online')
    new MutationObserver(() => note(online.textContent)).observe(online, { childList: true })
  }`)

  const tab = await open(first.url, 'ada')
  await sees('ada, eve')
  const other = await open(second.url, 'ada')
  await other.locator('#online', { hasText: 'ada, eve' }).waitFor()
  const markup = await open(second.url, '<b>joe')
  await sees('<b>joe, ada, eve')
  await markup.close()
  await sees('ada, eve')

  await tab.close()
  await other.locator('input').fill('still here')
  await other.locator('button').click()
  await eve.getByText('ada: still here').waitFor()
  second.child.kill('SIGKILL')
  await sees('eve')
  t.deepEqual(shown, ['ada, eve', '<b>joe, ada, eve', 'ada, eve', 'eve'])
})
