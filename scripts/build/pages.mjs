// @ts-check
// Builds the two web pages. Each becomes one file, with its script and styles inline.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './tools.mjs'

/** @type {(path: string) => string} */
const read = (path) => readFileSync(join(ROOT, 'ts', path), 'utf8')

/** Matches what the page omits of a script: imports, `export`, and documentation comments that begin a line. */
const OMITTED = /^import .*?'\s+|^export |(?<=^ *)\/\*\*.*?\*\/\s*/gms

/**
 * Returns the live page. `ts/operation/http/page-source.ts` does the same when it runs from the sources.
 *
 * @returns {string}
 */
export function livePage() {
  return read('operation/http/page.html').replace(
    /<script src="([\w-]+\.js)">/g,
    (_, name) => `<script>${read(`operation/http/${name}`).replace(OMITTED, '')}`,
  )
}

/**
 * Returns the playground's page. Rejects if a source has a syntax error.
 *
 * @param {typeof import('esbuild').build} build
 * @returns {Promise<string>}
 */
export async function playgroundPage(build) {
  /** @type {(name: string) => Promise<string | undefined>} */
  const bundle = async (name) => {
    const entryPoints = [join(ROOT, 'ts/playground/browser', name)]
    const { outputFiles } = await build({ entryPoints, bundle: true, minify: true, write: false })
    return outputFiles[0]?.text
  }
  const [script, style] = await Promise.all([bundle('main.ts'), bundle('style.css')])
  return read('playground/browser/page.html')
    .replace('<link rel="stylesheet" href="style.css">', () => `<style>${style}</style>`)
    .replace('<script src="main.ts">', () => `<script>${script}`)
}
