// Generates the API reference as Markdown, so that the site's search and llms.txt cover it.
import { existsSync } from 'node:fs'
import { join, posix } from 'node:path'
import { fileURLToPath } from 'node:url'
import { fingerprint, isFresh, markFresh, ROOT } from '../../scripts/build/tools.mjs'
import { filesIn, manifest, mapLinks, read } from './pages.mjs'

const OUT = 'docs/.vitepress/cache/reference'

/** The import path of the entry point that typedoc has named after its file. */
function importPath(module) {
  const files = [`./dist/${module}.js`, `./dist/${module}/index.js`]
  const [path] = Object.entries(manifest.exports).find(([, entry]) => files.includes(entry.import))
  return posix.join(manifest.name, path)
}

async function generate() {
  const { Application } = await import('typedoc')
  const app = await Application.bootstrapWithPlugins({
    options: join(ROOT, 'typedoc.json'),
    tsconfig: join(ROOT, 'tsconfig.json'),
    plugin: [fileURLToPath(import.meta.resolve('typedoc-plugin-markdown'))],
    name: 'API reference',
    // `npm test` checks the types.
    skipErrorChecking: true,
    out: join(ROOT, OUT),
    entryFileName: 'index',
    hidePageHeader: true,
    useCodeBlocks: true,
    sanitizeComments: true,
    parametersFormat: 'table',
  })
  const project = await app.convert()
  if (project === undefined) throw new Error('typedoc could not read the sources')
  app.validate(project)
  if (app.logger.hasWarnings()) throw new Error('typedoc found a missing comment, export or link target')
  for (const module of project.children) module.name = importPath(module.name)
  project.groups[0].children.sort((a, b) => a.name.localeCompare(b.name))
  await app.generateOutputs(project)
  if (app.logger.hasErrors()) throw new Error('typedoc could not write the API reference')
}

/**
 * The Markdown of each page of the reference, by its path on the site. Runs typedoc only if its input has changed.
 *
 * @returns {Promise<Map<string, string>>}
 */
export async function reference() {
  const own = ['reference.mjs', 'package-lock.json'].map((file) => `docs/.vitepress/${file}`)
  const print = fingerprint(['ts', 'typedoc.json', 'package.json', 'package-lock.json', ...own])
  if (!isFresh('reference', print) || !existsSync(join(ROOT, OUT))) {
    await generate()
    markFresh('reference', print)
  }
  return new Map(
    filesIn(OUT).map((file) => {
      const place = `reference${file.slice(OUT.length)}`
      const absolute = (link) =>
        /^([a-z]+:|#)/.test(link) ? link : posix.join('/', posix.dirname(place), link)
      return [place, mapLinks(read(file), absolute)]
    }),
  )
}
