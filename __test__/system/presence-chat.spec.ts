import { once } from 'node:events'
import test, { type ExecutionContext } from 'ava'
import { hasBrowser, launchBrowser } from '../support/browser.ts'
import { MemberProcess, nodeCommand } from '../support/member-process.mjs'

const SERVER = nodeCommand(new URL('../../examples/chat/server.mjs', import.meta.url))

/** A server of the example, as a process of its own. */
async function start(
  t: ExecutionContext,
  seeds = '',
): Promise<{ server: MemberProcess; url: string; seed: string }> {
  const server = new MemberProcess('server', SERVER, { SEEDS: seeds })
  t.teardown(() => server.kill())
  const [{ url, seed }] = await once(server.child, 'message')
  return { server, url, seed }
}

const inBrowser = hasBrowser ? test : test.skip
inBrowser('browsers show who is online, with two tabs, two servers, and one that is killed', async (t) => {
  const browser = await launchBrowser()
  t.teardown(() => browser.close())
  const first = await start(t)
  const second = await start(t, first.seed)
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
  await second.server.kill()
  await sees('eve')
  t.deepEqual(shown, ['ada, eve', '<b>joe, ada, eve', 'ada, eve', 'eve'])
})
