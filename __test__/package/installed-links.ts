import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { ROOT } from '../../scripts/build/tools.mjs'

const { REPOSITORY } = await import(new URL('../../docs/.vitepress/pages.mjs', import.meta.url).href)
const SOURCE_URL = new RegExp(`^${REPOSITORY}/(blob|tree)/main/`)

/**
 * Asserts that each link in the pages of the package in `app` leads to an installed file. Only a file that the
 * package lacks may be linked by its URL.
 */
export function checkLinks(t: ExecutionContext, app: string): void {
  const installed = join(app, 'node_modules/hearsay')
  const links = readdirSync(installed, { recursive: true, encoding: 'utf8' })
    .filter((page) => page.endsWith('.md'))
    .flatMap((page) => {
      const targets = readFileSync(join(installed, page), 'utf8').match(/(?<=\]\()[^)#\s]+/g) ?? []
      return targets.map((target) => ({ page, target }))
    })
  const wrong = links.filter(({ page, target }) => {
    const source = target.replace(SOURCE_URL, '')
    if (source !== target) return !existsSync(join(ROOT, source)) || existsSync(join(installed, source))
    return !/^\w+:/.test(target) && !existsSync(join(installed, dirname(page), target))
  })
  t.deepEqual(wrong, [])
  t.true(links.some(({ target }) => SOURCE_URL.test(target)))
}
