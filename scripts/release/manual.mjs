// @ts-check
// Copies the manual into a staged package, because types, remedies and the README name its pages.
import { cpSync, existsSync, writeFileSync } from 'node:fs'
import { join, posix } from 'node:path'
import { filesIn, manifest, mapLinks, REPOSITORY, read } from '../../docs/.vitepress/pages.mjs'
import { ROOT } from '../build/tools.mjs'

/** @type {(file: string) => boolean} */
const isPage = (file) => file.endsWith('.md')

/**
 * Copies `docs` and the other shipped pages. Links to files that the package lacks, such as sources, become URLs of the repository.
 *
 * @param {string} directory the root of the package
 * @returns {void}
 */
export function stageManual(directory) {
  /** @type {string[]} */
  const files = [...manifest.files.filter(isPage), ...filesIn('docs')]
  for (const file of files) cpSync(join(ROOT, file), join(directory, file))
  for (const page of files.filter(isPage)) {
    const text = mapLinks(read(page), (link) => {
      const target = posix.join(posix.dirname(page), link)
      const isShipped = existsSync(join(directory, target.replace(/#.*/, '')))
      return isShipped || URL.canParse(link) ? link : `${REPOSITORY}/blob/main/${target}`
    })
    writeFileSync(join(directory, page), text)
  }
}
