import test from 'ava'

const load = (path: string) => import(new URL(path, import.meta.url).href)

/** The rows that `npm run test:package -- matrix` and `npm run release:rehearse` test. */
const TESTED_ELSEWHERE = ['Node.js 26 and later', 'npm, pnpm, bun', "Yarn 4, including Plug'n'Play", 'Yarn 1']

test('each row of the table of supported tools has a case', async (t) => {
  const { ROWS } = await load('./toolchains/table.mjs')
  const { CASES } = await load('./toolchains/cases.mjs')
  const tested = Object.values<{ row?: string }>(CASES).flatMap(({ row }) => row ?? [])
  t.deepEqual([...new Set([...TESTED_ELSEWHERE, ...tested])].sort(), [...ROWS.keys()].sort())
})
