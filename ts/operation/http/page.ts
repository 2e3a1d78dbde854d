import type { ServerResponse } from 'node:http'
import { pageHeaders } from './page-headers.ts'
import { pageSource } from './page-source.ts'
import { sendText } from './reply.ts'

interface Page {
  readonly html: Buffer
  readonly headers: Readonly<Record<string, string>>
}

let page: Page | undefined

function loadPage(): Page {
  const html = Buffer.from(pageSource())
  return { html, headers: pageHeaders(html) }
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
