// The package does not contain this module: `scripts/build/compile.mjs` replaces it with the text that it
// returns. A separate file would be missing from bundles, and Turbopack fails on a reference to one.
import { readFileSync } from 'node:fs'

const read = (name: string): string => readFileSync(new URL(name, import.meta.url), 'utf8')

/** Matches what the page omits of a script: imports, `export`, and documentation comments that begin a line. */
const OMITTED = /^import .*?'\s+|^export |(?<=^ *)\/\*\*.*?\*\/\s*/gms

/** Returns the HTML of the live web page, with its scripts inline. */
export const pageSource = (): string =>
  read('page.html').replace(
    /<script src="([\w-]+\.js)">/g,
    (_, name: string) => `<script>${read(name).replace(OMITTED, '')}`,
  )
