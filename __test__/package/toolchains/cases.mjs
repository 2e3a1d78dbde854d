// For each tool the packages to install, the files of a small project, and the commands that must succeed there. A case with a `row` tests
// that row of the table in docs/production/toolchains.md, with its settings and no others.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { ROOT } from '../../../scripts/build/tools.mjs'
import { settingsOf } from './table.mjs'

const START = `  const cluster = await Cluster.start({ name: 'a' })
  let code
  try { cluster.state.set('', 1) } catch (error) { code = error.code }
  await cluster.stop()
`
const TEST = `test('errors of the addon keep their code', async () => {
${START}  expect(code).toBe('ERR_HEARSAY_KEY')
})
`
const byImport = "import { Cluster } from 'hearsay'\n"
const byRequire = "const { Cluster } = require('hearsay')\n"
/** A function that starts a member, and returns the title of its live page. */
const LIVE_PAGE = `async function livePage() {
  const cluster = await Cluster.start()
  const { url } = await cluster.listen({ port: 0 })
  const html = await (await fetch(url)).text()
  await cluster.stop()
  return /<title>.*/.exec(html)?.[0] ?? html
}
`
const program = `${LIVE_PAGE}livePage().then(console.log)\n`
const served = /^<title>hearsay<\/title>$/m

/** Runs a built server, and checks its response. The route `/live` responds with the result of `livePage`. */
const request = (line, path = '/live', says = served) => ({
  line: ['node', join(import.meta.dirname, 'request.mjs'), path, ...line],
  says,
})

/** Checks that a bundle does not contain the library, and that it runs. */
const runsExternal = (file) => [
  { line: ['node', '-p', `fs.statSync('${file}').size < 10_000`], says: /^true$/m },
  { line: ['node', file], says: served },
]

/** The usual ways in which a Jest test mocks `fs`. */
const MOCKS = {
  automatic: "jest.mock('fs')",
  factory: "jest.mock('fs', () => ({ ...jest.requireActual('fs'), readFileSync: () => 'secret' }))",
  spy: `beforeEach(() => { jest.spyOn(require('fs'), 'readFileSync').mockReturnValue('{"port":80}') })
afterEach(() => jest.restoreAllMocks())`,
}

const TYPED = `import { Cluster, type Member } from 'hearsay'
import { createTestCluster } from 'hearsay/testing'
interface Schema {
  state: { leader: string }
  topics: { jobs: { id: number } }
  queries: { 'disk-free': (payload: { path: string }) => number }
}
export async function main(): Promise<string[]> {
  const cluster = await Cluster.start<Schema>({ name: 'a' })
  const first = await cluster.query('disk-free', { path: '/' }).next()
  if (!first.done && first.value.error === undefined) {
    first.value.value.toFixed()
    // @ts-expect-error the answer is a number
    first.value.value.concat('')
  }
  for await (const { key, value } of cluster.state.watch('leader')) key.concat(value ?? '')
  await createTestCluster(5)
  return cluster.members().map((member: Member) => member.name)
}
// @ts-expect-error a name is a string
export const wrong = (): Promise<Cluster> => Cluster.start({ name: 1 })
`

/** The files of an example, by path. */
function example(name) {
  const folder = join(ROOT, 'examples', name)
  const files = readdirSync(folder, { recursive: true, withFileTypes: true }).filter((entry) =>
    entry.isFile(),
  )
  const paths = files.map((entry) => join(entry.parentPath, entry.name))
  return Object.fromEntries(paths.map((path) => [path.slice(folder.length + 1), readFileSync(path, 'utf8')]))
}

const NEXT = ['next@16.5.3', 'react@19', 'react-dom@19']
const NEXT_BUILD = { line: ['next', 'build'], env: { NEXT_TELEMETRY_DISABLED: '1' } }

const NEXT_ROW = 'Next.js 16'
const [, STANDALONE, NEXT_EXTERNAL] = settingsOf(NEXT_ROW)
/** The entries that a route can import without another library. */
const ENTRIES = ['', '/cache', '/counters', '/presence', '/pubsub', '/next'].map((path) => `hearsay${path}`)
const NEXT_APP = {
  'app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>\n',
  // Turbopack analyses more of an entry if it is imported as a whole, or required.
  'app/live/route.js': `${byImport}${ENTRIES.map((name, i) => `import * as entry${i} from '${name}'`).join('\n')}
globalThis.entries = [${ENTRIES.map((name, i) => `entry${i}, require('${name}')`)}]
export const dynamic = 'force-dynamic'
${LIVE_PAGE}export const GET = async () => new Response(await livePage())
`,
}

const NITRO_ROW = 'Nitro 2, Nuxt'
const NITRO_ROUTE = `${byImport}${LIVE_PAGE}export default livePage\n`
const NITRO_SERVER = ['--copy', '.output', 'server/index.mjs']

/** A case that builds an example for Next.js, and runs two instances of it. */
const nextExample = (name, says) => ({
  packages: NEXT,
  files: example(name),
  runs: [NEXT_BUILD, { line: ['node', 'instances.mjs'], says }],
})

/** A case that compiles with this version of TypeScript. Without `skipLibCheck`, it also checks the declarations of the library. */
function typescript(version, more = [], flags = []) {
  const line = ['tsc', '--noEmit', '--strict', '--target', 'es2022', '--types', 'node', '--esModuleInterop']
  const resolutions = [
    ['node16', 'node16', 'a.mts', 'a.cts'],
    ['nodenext', 'nodenext', 'a.mts', 'a.cts'],
    ['esnext', 'bundler', 'a.ts'],
    ...more,
  ]
  return {
    row: 'TypeScript 5.0 to 7',
    // The types of Node.js 26 need TypeScript 5.6.
    packages: [`typescript@${version}`, `@types/node@${Number.parseFloat(version) < 5.6 ? 20 : 26}`],
    files: { 'a.ts': TYPED, 'a.mts': TYPED, 'a.cts': TYPED },
    runs: resolutions.map(([module, resolution, ...files]) => ({
      line: [...line, ...flags, '--module', module, '--moduleResolution', resolution, ...files],
    })),
  }
}
/** TypeScript 6 and later refuse to compile single files below a folder with a tsconfig.json. */
const ALONE = ['--ignoreConfig']
const NODE10 = ['commonjs', 'node10', 'a.ts']
/** TypeScript has this since 5.4. */
const PRESERVE = ['preserve', 'bundler', 'a.ts']
/** TypeScript 7 has no `node10`. */
const COMMONJS = ['commonjs', 'bundler', 'a.ts']

const TEST_RUNNERS = 'Jest 30, ts-jest, Vitest 3 to 5'
const UNCONFIGURED = 'tsx, Vite `build --ssr`'
const WEBPACK_ROW = "webpack 5, `target: 'node'`"
const ROLLUP_ROW = 'Rollup 4 and 5'
const webpack = ['webpack', '--mode', 'production', '--target', 'node', '--entry', './a.mjs']

const vitest = (version) => ({
  row: TEST_RUNNERS,
  packages: [`vitest@${version}`],
  files: { 'a.test.mjs': `import { expect, test } from 'vitest'\n${byImport}${TEST}` },
  runs: ['forks', 'threads', 'vmThreads', 'vmForks'].map((pool) => ({
    line: ['vitest', 'run', `--pool=${pool}`],
    says: /1 passed/,
  })),
})

const rollup = (version) => ({
  row: ROLLUP_ROW,
  packages: [`rollup@${version}`, '@rollup/plugin-node-resolve@16', '@rollup/plugin-commonjs@29'],
  files: {
    'a.mjs': byImport + program,
    'rollup.config.mjs': `import commonjs from '@rollup/plugin-commonjs'
import resolve from '@rollup/plugin-node-resolve'
export default { input: 'a.mjs', output: { file: 'out/a.mjs' }, plugins: [resolve({ preferBuiltins: true }), commonjs()] }
`,
    'external.config.mjs': `import config from './rollup.config.mjs'
export default { ...config, ${settingsOf(ROLLUP_ROW)} }
`,
  },
  runs: [
    { line: ['rollup', '-c'] },
    { line: ['node', 'out/a.mjs'], says: served },
    { line: ['rollup', '-c', 'external.config.mjs'] },
    ...runsExternal('out/a.mjs'),
  ],
})

/**
 * @type {Record<string, { row?: string, packages: string[], node?: number, installsItself?: boolean, files: Record<string, string>, runs: { line: string[], says?: RegExp, env?: object }[] }>}
 */
export const CASES = {
  jest: {
    row: TEST_RUNNERS,
    packages: ['jest@30.5.2'],
    files: { 'a.test.js': byRequire + TEST },
    runs: [{ line: ['jest'], says: /1 passed/ }],
  },
  'jest-mocks-fs': {
    packages: ['jest@30.5.2'],
    files: Object.fromEntries(
      Object.entries(MOCKS).map(([name, mock]) => [`${name}.test.js`, `${mock}\n${byRequire}${TEST}`]),
    ),
    runs: [{ line: ['jest', '--runInBand'], says: /Tests: +3 passed/ }],
  },
  'jest-esm': {
    row: TEST_RUNNERS,
    packages: ['jest@30.5.2'],
    files: { 'a.test.mjs': byImport + TEST },
    runs: [
      {
        line: ['jest', '--testMatch', '**/*.test.mjs'],
        says: /1 passed/,
        env: { NODE_OPTIONS: '--experimental-vm-modules' },
      },
    ],
  },
  'ts-jest': {
    row: TEST_RUNNERS,
    packages: ['jest@30.5.2', 'ts-jest@29', 'typescript@6.0.3', '@types/jest@30', '@types/node@26'],
    files: {
      'a.test.ts':
        byImport + TEST.replace('let code', 'let code: unknown').replace('(error)', '(error: any)'),
      'jest.config.js': "module.exports = { preset: 'ts-jest' }\n",
      'tsconfig.json':
        '{ "compilerOptions": { "module": "commonjs", "strict": true, "target": "es2022", "types": ["jest"] } }\n',
    },
    runs: [{ line: ['jest'], says: /1 passed/ }],
  },
  'vitest-3': vitest('3.2.7'),
  'vitest-5': vitest('5.1.2'),
  'typescript-5.0': typescript('5.0.4', [NODE10]),
  'typescript-5.5': typescript('5.5.4', [NODE10, PRESERVE]),
  'typescript-5.9': typescript('5.9.3', [NODE10, PRESERVE]),
  'typescript-6': typescript('6.0.3', [[...NODE10, '--ignoreDeprecations', '6.0'], PRESERVE], ALONE),
  'typescript-7': typescript('7.1.2', [COMMONJS, PRESERVE], ALONE),
  tsx: {
    row: UNCONFIGURED,
    packages: ['tsx@4'],
    files: { 'a.mts': byImport + program, 'a.cts': byImport + program },
    runs: [
      { line: ['tsx', 'a.mts'], says: served },
      { line: ['tsx', 'a.cts'], says: served },
    ],
  },
  esbuild: {
    row: 'esbuild',
    packages: ['esbuild@0.28.2'],
    files: { 'a.mjs': byImport + program },
    runs: ['esm mjs', 'cjs cjs'].flatMap((pair) => {
      const [format, end] = pair.split(' ')
      const [whole, less] = [`out/whole.${end}`, `out/less.${end}`]
      const esbuild = ['esbuild', 'a.mjs', '--bundle', '--platform=node', `--format=${format}`]
      return [
        { line: [...esbuild, `--outfile=${whole}`] },
        { line: ['node', whole], says: served },
        { line: [...esbuild, ...settingsOf('esbuild'), `--outfile=${less}`] },
        ...runsExternal(less),
      ]
    }),
  },
  webpack: {
    row: WEBPACK_ROW,
    packages: ['webpack@5.114.6', 'webpack-cli@8.1.2'],
    files: {
      'a.mjs': byImport + program,
      'external.config.cjs': `module.exports = { ${settingsOf(WEBPACK_ROW)} }\n`,
    },
    runs: [
      { line: [...webpack, '-o', 'out/whole'], says: /compiled successfully/ },
      { line: ['node', 'out/whole/main.js'], says: served },
      { line: [...webpack, '-o', 'out/less', '-c', 'external.config.cjs'], says: /compiled successfully/ },
      ...runsExternal('out/less/main.js'),
    ],
  },
  'rollup-4': rollup(4),
  'rollup-5': rollup(5),
  'vite-ssr': {
    row: UNCONFIGURED,
    packages: ['vite@8'],
    files: { 'a.mjs': byImport + program },
    runs: [{ line: ['vite', 'build', '--ssr', 'a.mjs'] }, { line: ['node', 'dist/a.mjs'], says: served }],
  },
  'next-start': {
    row: NEXT_ROW,
    packages: NEXT,
    files: NEXT_APP,
    runs: [
      NEXT_BUILD,
      request(['--', 'node_modules/next/dist/bin/next', 'start', '--hostname', '127.0.0.1']),
    ],
  },
  'next-external': {
    row: NEXT_ROW,
    packages: NEXT,
    files: { ...NEXT_APP, 'next.config.mjs': `export default { ${STANDALONE}, ${NEXT_EXTERNAL} }\n` },
    runs: [NEXT_BUILD, request(['--copy', '.next/standalone', 'server.js'])],
  },
  next: {
    packages: NEXT,
    files: {
      'next.config.mjs': `export default {
  output: 'standalone',
  serverExternalPackages: ['hearsay'],
  cacheHandler: import.meta.resolve('hearsay/next'),
}
`,
      'app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>\n',
      'app/page.js': 'export default () => <p>hello</p>\n',
      // The cache handler is also compiled for the edge runtime, which lacks the modules of Node.js.
      'app/edge/route.js': "export const runtime = 'edge'\nexport const GET = () => new Response('edge')\n",
      // The build runs this route, because it does not depend on a request.
      'app/members/route.js': `${byImport}export const dynamic = 'force-static'
export async function GET() {
${START}  return Response.json({ code })
}
`,
    },
    runs: [
      NEXT_BUILD,
      {
        line: ['node', '-p', "fs.readFileSync('.next/server/app/members.body', 'utf8')"],
        says: /ERR_HEARSAY_KEY/,
      },
    ],
  },
  // Next.js bundles the cache handler into the proxy, and must also copy the binary for that handler.
  'next-standalone': {
    packages: NEXT,
    files: {
      'next.config.mjs': `import { withHearsay } from 'hearsay/next'
export default withHearsay({ output: 'standalone', outputFileTracingRoot: import.meta.dirname })
`,
      'proxy.js': 'export function proxy() {}\n',
      'app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>\n',
      'app/page.js': 'export default () => <p>hello</p>\n',
      'copied.mjs': `import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
const cwd = mkdtempSync(join(tmpdir(), 'standalone-'))
process.on('exit', () => rmSync(cwd, { recursive: true }))
cpSync('.next/standalone', cwd, { recursive: true, dereference: true })
process.chdir(cwd)
const { Cluster } = createRequire(join(cwd, 'server.js'))('hearsay')
${START}console.log(code)
`,
    },
    runs: [NEXT_BUILD, { line: ['node', 'copied.mjs'], says: /ERR_HEARSAY_KEY/ }],
  },
  nitro: {
    row: NITRO_ROW,
    packages: ['nitropack@2.14.0'],
    files: {
      'routes/live.mjs': NITRO_ROUTE,
      'routes/stored.mjs': `${byImport}import { hearsayDriver } from 'hearsay/unstorage'
import { useStorage } from 'nitropack/runtime'
export default async () => {
  useStorage().mount('shared', hearsayDriver({ cluster: Cluster.start() }))
  await useStorage('shared').setItem('state', 'stored')
  return useStorage('shared').getItem('state')
}
`,
    },
    runs: [
      { line: ['nitro', 'build'] },
      request(NITRO_SERVER),
      request(NITRO_SERVER, '/stored', /^stored$/m),
    ],
  },
  nuxt: {
    row: NITRO_ROW,
    packages: ['nuxt@4.8.0'],
    files: { 'server/routes/live.mjs': NITRO_ROUTE },
    runs: [{ line: ['nuxt', 'build'], env: { NUXT_TELEMETRY_DISABLED: '1' } }, request(NITRO_SERVER)],
  },
  'nitro-3': {
    row: 'Nitro 3',
    packages: ['nitro@3.0.26123000', 'rolldown@1'],
    files: {
      // Without `serverDir`, Nitro 3 looks for no routes.
      'nitro.config.mjs': `export default { serverDir: './', ${settingsOf('Nitro 3')[0]} }\n`,
      'routes/live.mjs': NITRO_ROUTE,
    },
    runs: [{ line: ['nitro', 'build'] }, request(NITRO_SERVER)],
  },
  'next-tags': nextExample('next', /no instance serves the old price/),
  'next-cache': nextExample('next-cache', /both instances share what one has rendered/),
  // This case compiles the addon, which takes some minutes.
  git: {
    packages: [],
    // An install from Git is named `hearsay`, also if the other cases use an alias.
    installsItself: true,
    files: { 'a.mjs': byImport + program, 'a.cjs': byRequire + program },
    runs: [
      {
        line: ['npm', 'install', '--no-audit', '--no-fund', '--allow-git=root', `git+${pathToFileURL(ROOT)}`],
      },
      { line: ['node', 'a.mjs'], says: served },
      { line: ['node', 'a.cjs'], says: served },
    ],
  },
}
