// Runs each listing that is fenced as `js run`, and compares what it prints with its `// =>` comments.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { listingsIn, root } from './manual.ts'

const listings = listingsIn('js', 'ts')
const members = listings.find(({ code }) => code.startsWith('// members.mjs'))?.code ?? ''
const shownBy = (code: string): string[] => [...code.matchAll(/\/\/ => (.*)$/gm)].map(([, line = '']) => line)

// Listeners can print after the listing's last statement, so the members run until stdin closes.
const MAIN = `await import('./members.mjs')
await import('./example.mjs')
for await (const _ of process.stdin);
process.stdout.write('', () => process.exit())`

async function run(code: string): Promise<{ lines: string[]; exitCode: number | null; stderr: string }> {
  // Inside the package, `hearsay` resolves to `dist`.
  mkdirSync(join(root, '.cache'), { recursive: true })
  const cwd = mkdtempSync(join(root, '.cache/listing-'))
  try {
    for (const [name, text] of Object.entries({ members, example: code, main: MAIN }))
      writeFileSync(join(cwd, `${name}.mjs`), text)
    const env = { ...process.env, FORCE_COLOR: '0' }
    const node = spawn(process.execPath, ['main.mjs'], { cwd, env, timeout: 90_000, killSignal: 'SIGKILL' })
    let [stdout, stderr] = ['', '']
    const lines = (): string[] => stdout.split('\n').slice(0, -1)
    node.stdout.setEncoding('utf8').on('data', (text) => {
      stdout += text
      if (lines().length >= shownBy(code).length) node.stdin.destroy()
    })
    node.stderr.setEncoding('utf8').on('data', (text) => {
      stderr += text
    })
    const [exitCode] = await once(node, 'close')
    return { lines: lines(), exitCode, stderr }
  } finally {
    rmSync(cwd, { recursive: true, force: true })
  }
}

for (const { page, line, code } of listings.filter(({ runs }) => runs))
  test.serial(`${page}:${line} prints what it shows`, async (t) => {
    const { stderr, ...result } = await run(code)
    t.deepEqual(result, { lines: shownBy(code), exitCode: 0 }, stderr)
  })

test('a listing shows output if and only if it is run', (t) => {
  const wrong = listings.filter(({ code, runs }) => runs !== shownBy(code).length > 0)
  t.deepEqual(
    wrong.map(({ page, line }) => `${page}:${line}`),
    [],
  )
})

test('wrong output, further output and a later error are all seen', async (t) => {
  const code = "console.log(a.size) // => 4\nawait a.leave()\nconsole.log('more')\nthrow new Error('late')"
  t.like(await run(code), { lines: ['3', 'more'], exitCode: 1 })
})
