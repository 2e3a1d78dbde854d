// The workflow `ci` runs this file on Linux, macOS and Windows.
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

let result: { witnessed: number; diedMs: number; ledMs: number; isPortFree: boolean; locksAlone: boolean }

test.before(async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-failover-'))
  const file = join(directory, 'result.json')
  const script = fileURLToPath(new URL('../../scripts/release/binaries/failover.mjs', import.meta.url))
  try {
    await promisify(execFile)(process.execPath, [script, file])
    result = JSON.parse(readFileSync(file, 'utf8'))
    t.log(`dead after ${result.diedMs} ms, failover after ${result.ledMs} ms`)
  } finally {
    rmSync(directory, { recursive: true })
  }
})

test('with default options the exit of a killed leader is witnessed, and the other of two processes leads', (t) => {
  t.is(result.witnessed, 1)
})

test('a port is free after leave while a child process lives', (t) => {
  t.true(result.isPortFree)
})

test('a member gets a lock while its other seeds on the same machine are not started', (t) => {
  t.true(result.locksAlone)
})
