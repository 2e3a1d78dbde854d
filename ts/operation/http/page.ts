import { readFileSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { createRequire } from 'node:module'
import { attempt } from '../../common/errors.js'
import { pageHeaders } from './page-headers.js'
import { HttpError, sendText } from './reply.js'

interface Page {
  readonly html: Buffer
  readonly headers: Readonly<Record<string, string>>
}

// Read the file now, because a deployment can remove it while this process runs. A request reports a failure.
let page: Page | undefined = attempt(loadPage)

/** Reads the live web page's HTML file. */
function loadPage(): Page {
  try {
    const path = createRequire(import.meta.url).resolve('./page.html')
    // Only the source of the page refers to another file. `scripts/build/pages.mjs` inlines it for the package.
    const text = readFileSync(path, 'utf8').replace(/<script src="([\w-]+\.js)">/, (_, name: string) => {
      return `<script>${readFileSync(path.replace(/page\.html$/, name), 'utf8').replace(/^export /m, '')}`
    })
    const html = Buffer.from(text)
    return { html, headers: pageHeaders(html) }
  } catch (cause) {
    const message =
      'page.html was not found: copy it from hearsay next to your bundle, or exclude hearsay from the bundle'
    throw new HttpError(500, `${message} (${cause instanceof Error ? cause.message : cause})`)
  }
}

/**
 * Sends the live web page. A URL without a trailing slash is redirected first, because the page uses
 * relative paths.
 */
export function sendPage(url: string, response: ServerResponse): void {
  const path = url.replace(/[?#].*$/s, '')
  if (!path.endsWith('/')) {
    sendText(response, 308, '', { location: `./${path.slice(path.lastIndexOf('/') + 1)}/` })
    return
  }
  page ??= loadPage()
  sendText(response, 200, page.html, page.headers)
}
