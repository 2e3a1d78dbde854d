import { existsSync } from 'node:fs'
import { delimiter, resolve } from 'node:path'
import { type Browser, chromium } from 'playwright-core'

/** The browser: `HEARSAY_CHROMIUM`, or the first one on the path. */
function browserPath(): string | undefined {
  const names = [
    process.env.HEARSAY_CHROMIUM,
    'chromium',
    'chromium-browser',
    'google-chrome-stable',
    'google-chrome',
  ]
  const directories = [...(process.env.PATH ?? '').split(delimiter), '.']
  return names
    .flatMap((name) => (name ? directories.map((directory) => resolve(directory, name)) : []))
    .find((path) => existsSync(path))
}

const executablePath = browserPath()

/** Whether this machine has a browser, such as Debian's package chromium. */
export const hasBrowser: boolean = executablePath !== undefined

/** Starts a browser that reaches loopback only. */
export async function launchBrowser(): Promise<Browser> {
  if (executablePath === undefined)
    throw new Error('no browser was found: install chromium, or set HEARSAY_CHROMIUM')
  const quiet = ['gpu', 'quic', 'background-networking', 'component-update', 'sync']
  return chromium.launch({
    executablePath,
    // ava stops a file that has timed out with SIGTERM. Playwright's handler would keep the process alive, and ava would wait forever.
    handleSIGTERM: false,
    args: [
      ...quiet.map((part) => `--disable-${part}`),
      '--no-first-run',
      '--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1',
    ],
  })
}
