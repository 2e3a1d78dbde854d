import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

export const root: string = fileURLToPath(new URL('../../..', import.meta.url))
export const read = (file: string): string => readFileSync(join(root, file), 'utf8').replaceAll('\r\n', '\n')

/** The files in a directory of the repository and below it, without hidden ones and installed packages. */
export const filesIn = (directory: string): string[] =>
  readdirSync(join(root, directory), { withFileTypes: true })
    .filter(({ name }) => !/^(\.|node_modules$|target$)/.test(name))
    .flatMap((entry) =>
      entry.isDirectory() ? filesIn(`${directory}/${entry.name}`) : `${directory}/${entry.name}`,
    )

export interface Listing {
  page: string
  /** The line of the page on which the code begins. */
  line: number
  /** The language of a fenced block, or `inline` for code in a sentence. */
  language: string
  code: string
  /** Whether the fence says `run` after the language, so that `output.spec.ts` runs the code. */
  runs?: boolean
}

/** All code in a Markdown file. */
export function listingsOf(page: string): Listing[] {
  const text = read(page)
  return [...text.matchAll(/^ *```(\w*)([^\n]*)\n(.*?)^ *```|`([^`\n]+)`/gms)].map(
    ({ 1: language = 'inline', 2: flag, 3: block, 4: inline = '', index }) => ({
      page,
      line: text.slice(0, index).split('\n').length + (block === undefined ? 0 : 1),
      language,
      code: block ?? inline,
      runs: flag === ' run',
    }),
  )
}

/** All code in the README and the manual. */
export const listings: Listing[] = ['README.md', ...filesIn('docs')]
  .filter((file) => file.endsWith('.md'))
  .flatMap(listingsOf)

export const listingsIn = (...languages: string[]): Listing[] =>
  listings.filter(({ language }) => languages.includes(language))
