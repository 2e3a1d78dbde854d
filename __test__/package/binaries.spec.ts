import { execFile } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

const script = fileURLToPath(new URL('../../scripts/release/binaries/inspect.mjs', import.meta.url))
const native = fileURLToPath(new URL('../../native', import.meta.url))
const folder = mkdtempSync(join(tmpdir(), 'hearsay-inspect-'))
test.after.always(() => rmSync(folder, { recursive: true, force: true }))

const built = readdirSync(native).find((name) =>
  name.startsWith(`hearsay.${process.platform}-${process.arch}`),
)
const bytes = readFileSync(join(native, built ?? 'none'))
const formats: Record<string, string> = { linux: 'elf', darwin: 'macho', win32: 'pe' }
const format = formats[process.platform] ?? 'none'

/** What the release's gate says about a file of this name. */
async function judge(suffix: string, content: Buffer): Promise<{ code: number; stdout: string }> {
  const file = join(folder, `hearsay.${suffix}.node`)
  writeFileSync(file, content)
  return promisify(execFile)(process.execPath, [script, file]).then(
    ({ stdout }) => ({ code: 0, stdout }),
    ({ code, stdout }) => ({ code, stdout }),
  )
}

test.serial('a binary of another system or processor is refused', async (t) => {
  const system = process.platform === 'win32' ? 'darwin-x64' : 'win32-x64-msvc'
  const other = await judge(system, bytes)
  t.is(other.code, 1)
  t.regex(other.stdout, new RegExp(`is ${format}, not ${formats[system.split('-')[0] ?? '']}`))

  const wrong = process.arch === 'x64' ? 'arm64' : 'x64'
  const suffix = (built ?? '').slice('hearsay.'.length, -'.node'.length).replace(process.arch, wrong)
  const swapped = await judge(suffix, bytes)
  t.is(swapped.code, 1)
  t.regex(swapped.stdout, new RegExp(`is for ${process.arch}, not ${wrong}`))

  const text = await judge(suffix, Buffer.from('not built on this machine\n'))
  t.is(text.code, 1)
  t.regex(text.stdout, /is unknown, not/)
})

const onGlibc = built?.endsWith('-gnu.node') ? test.serial : test.skip
onGlibc('a binary that asks for a newer glibc, or for glibc where musl is, is refused', async (t) => {
  const newer = Buffer.from(bytes)
  for (let at = newer.indexOf('GLIBC_2.17'); at >= 0; at = newer.indexOf('GLIBC_2.17', at))
    newer.write('GLIBC_2.99', at)
  t.notDeepEqual(newer, bytes)
  const floor = await judge(`linux-${process.arch}-gnu`, newer)
  t.is(floor.code, 1)
  t.regex(floor.stdout, /needs glibc 2\.99, more than 2\.28/)

  const musl = await judge(`linux-${process.arch}-musl`, bytes)
  t.is(musl.code, 1)
  t.regex(musl.stdout, /; needs libc\.so\.6/)
})

test.serial('a file of over 12 MB is refused', async (t) => {
  const large = await judge('darwin-arm64', Buffer.alloc(12_000_001))
  t.is(large.code, 1)
  t.regex(large.stdout, /has 12000001 B, more than 12000000/)
  t.notRegex((await judge('darwin-arm64', Buffer.alloc(12_000_000))).stdout, /more than/)
})

/** The least of a Windows binary that says it needs this library. */
function windowsFile(library: string): Buffer {
  const file = Buffer.alloc(512)
  const [header, optional, section, content, address] = [64, 88, 328, 400, 4096]
  file.write('MZ')
  file.writeUInt32LE(header, 60)
  file.writeUInt16LE(0x8664, header + 4)
  file.writeUInt16LE(1, header + 6)
  file.writeUInt16LE(section - optional, header + 20)
  file.writeUInt32LE(address, optional + 120)
  for (const [at, value] of [
    [12, address],
    [16, 112],
    [20, content],
  ] as const)
    file.writeUInt32LE(value, section + at)
  file.writeUInt32LE(address + 60, content + 12)
  file.write(library, content + 60)
  return file
}

test.serial('a Windows binary that needs a C runtime which Node.js does not bring is refused', async (t) => {
  const wrong = await judge('win32-x64-msvc', windowsFile('VCRUNTIME140.dll'))
  t.is(wrong.code, 1)
  t.regex(wrong.stdout, /needs VCRUNTIME140\.dll/)
  for (const library of ['KERNEL32.dll', 'IPHLPAPI.DLL'])
    t.is((await judge('win32-x64-msvc', windowsFile(library))).code, 0, library)
})

/** The least of a macOS library whose string table starts at this offset. */
function macFile(stringsAt: number): Buffer {
  const file = Buffer.alloc(128)
  const fields = { 0: 0xfeedfacf, 4: 0x0100000c, 16: 1, 32: 0x2, 36: 24, 48: stringsAt }
  for (const [at, value] of Object.entries(fields)) file.writeUInt32LE(value, Number(at))
  return file
}

test.serial('a macOS binary with a misaligned string table is refused', async (t) => {
  const misaligned = await judge('darwin-arm64', macFile(100))
  t.is(misaligned.code, 1)
  t.regex(misaligned.stdout, /string table that is not aligned/)
  t.is((await judge('darwin-arm64', macFile(104))).code, 0)
})

/** The settings of one table in a TOML file of the repository, without comments. */
function settingsOf(file: string, table: string): string[] {
  const lines = readFileSync(new URL(`../../${file}`, import.meta.url), 'utf8').split(/\r?\n/)
  const tables = lines.filter((line) => !line.startsWith('#')).join('\n')
  return tables.split(/^(?=\[)/m).flatMap((text) => (text.startsWith(`[${table}]`) ? text.split('\n') : []))
}

test('no library that macOS loads is stripped: the release, the dev addon and procedural macros', (t) => {
  const macFlags = settingsOf('.cargo/config.toml', `target.'cfg(target_os = "macos")'`)
  t.regex(macFlags.join('\n'), /^rustflags = .*"-C", "strip=none"/m)
  for (const profile of ['profile.dev', 'profile.release.build-override'])
    t.true(settingsOf('Cargo.toml', profile).includes('strip = "none"'), profile)
})
