import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { createRequire } from 'node:module'
import { attempt } from '../../common/errors.js'
import { HttpError, sendText } from './reply.js'

interface Page {
  readonly html: Buffer
  readonly policy: string
}

// Read the file now, because a deployment can remove it while this process runs. A request reports a failure.
let page: Page | undefined = attempt(loadPage)

/**
 * Reads the live web page's HTML file, and builds a Content Security Policy that allows only the page's own
 * inline styles and script.
 */
function loadPage(): Page {
  let html: Buffer
  try {
    html = readFileSync(createRequire(import.meta.url).resolve('./page.html'))
  } catch (cause) {
    const message =
      'page.html was not found: copy it from hearsay next to your bundle, or exclude hearsay from the bundle'
    throw new HttpError(500, `${message} (${cause instanceof Error ? cause.message : cause})`)
  }
  const hashes = (tag: string): string => {
    const blocks = html.toString('utf8').matchAll(new RegExp(`<${tag}>([\\s\\S]*?)</${tag}>`, 'g'))
    return [...blocks]
      .map(
        ([, text]) =>
          `'sha256-${createHash('sha256')
            .update(text ?? '')
            .digest('base64')}'`,
      )
      .join(' ')
  }
  const policy = [
    "default-src 'none'",
    `script-src ${hashes('script')}`,
    `style-src ${hashes('style')}`,
    "connect-src 'self'",
    'img-src data:',
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
  ]
  return { html, policy: policy.join('; ') }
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
  sendText(response, 200, page.html, {
    'content-type': 'text/html; charset=utf-8',
    'content-security-policy': page.policy,
    'referrer-policy': 'no-referrer',
    'cross-origin-opener-policy': 'same-origin',
  })
}
