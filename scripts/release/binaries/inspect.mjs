// Reads the headers of a native library, without tools of the system: its format and architecture, the libraries that it needs, and the
// newest version of glibc that it needs.
//
//   node scripts/release/binaries/inspect.mjs FILE...      each named hearsay.<suffix>.node; exit code 1 if one is not what its name says
import { readFileSync } from 'node:fs'
import { basename } from 'node:path'
import { BINARY_BYTES_MAX, TARGETS } from './targets.mjs'

/** Reads a text that ends with a zero byte. */
const text = (bytes, at) => bytes.toString('latin1', at, bytes.indexOf(0, at))

/** Compares versions such as `2.17`, for sorting. */
const compareVersions = new Intl.Collator('en', { numeric: true }).compare

function elf(bytes) {
  const machine = { 62: 'x64', 183: 'arm64' }[bytes.readUInt16LE(18)] ?? `machine ${bytes.readUInt16LE(18)}`
  const table = Number(bytes.readBigUInt64LE(40))
  const [entry, count] = [bytes.readUInt16LE(58), bytes.readUInt16LE(60)]
  const sections = Array.from({ length: count }, (_, index) => {
    const at = table + index * entry
    const [offset, size] = [at + 24, at + 32].map((field) => Number(bytes.readBigUInt64LE(field)))
    return { type: bytes.readUInt32LE(at + 4), offset, size, link: bytes.readUInt32LE(at + 40) }
  })
  const needed = []
  // The section with what the system's linker must know. An entry with tag 1 names a library.
  for (const { offset, size, link } of sections.filter(({ type }) => type === 6)) {
    for (let at = offset; at < offset + size; at += 16) {
      if (bytes.readBigInt64LE(at) !== 1n) continue
      needed.push(text(bytes, sections[link].offset + Number(bytes.readBigUInt64LE(at + 8))))
    }
  }
  const glibc = bytes.toString('latin1').match(/(?<=\0GLIBC_)[\d.]+(?=\0)/g) ?? []
  return { format: 'elf', arch: machine, needed, floor: glibc.sort(compareVersions).at(-1) ?? null }
}

function macho(bytes) {
  const cpu = bytes.readUInt32LE(4)
  const arch = { 16777223: 'x64', 16777228: 'arm64' }[cpu] ?? `cpu ${cpu}`
  const needed = []
  let floor = null
  let stringsAt = 0
  for (let left = bytes.readUInt32LE(16), at = 32; left > 0; left--) {
    const command = bytes.readUInt32LE(at)
    // LC_LOAD_DYLIB, LC_LOAD_WEAK_DYLIB and LC_REEXPORT_DYLIB.
    if ([0xc, 0x80000018, 0x8000001f].includes(command))
      needed.push(text(bytes, at + bytes.readUInt32LE(at + 8)))
    // LC_BUILD_VERSION has the oldest macOS on which the library runs.
    if (command === 0x32) floor = `${bytes.readUInt16LE(at + 14)}.${bytes.readUInt8(at + 13)}`
    // LC_SYMTAB has the offset of the string table.
    if (command === 0x2) stringsAt = bytes.readUInt32LE(at + 16)
    at += bytes.readUInt32LE(at + 4)
  }
  return { format: 'macho', arch, needed, floor, stringsAt }
}

function pe(bytes) {
  const header = bytes.readUInt32LE(60)
  const machine = bytes.readUInt16LE(header + 4)
  const arch = { 34404: 'x64', 43620: 'arm64' }[machine] ?? `machine ${machine}`
  const [count, optional] = [bytes.readUInt16LE(header + 6), header + 24]
  const table = optional + bytes.readUInt16LE(header + 20)
  /** The place in the file of a virtual address. */
  const place = (address) => {
    for (let index = 0; index < count; index++) {
      const at = table + index * 40
      const start = bytes.readUInt32LE(at + 12)
      if (address >= start && address < start + bytes.readUInt32LE(at + 16)) {
        return address - start + bytes.readUInt32LE(at + 20)
      }
    }
    return -1
  }
  const needed = []
  // Directory 1 has the imports, and directory 13 those that are only loaded when they are used.
  for (const [directory, step, name] of [
    [1, 20, 12],
    [13, 32, 4],
  ]) {
    const address = bytes.readUInt32LE(optional + 112 + directory * 8)
    if (address === 0) continue
    for (let at = place(address); at >= 0 && bytes.readUInt32LE(at + name) !== 0; at += step) {
      needed.push(text(bytes, place(bytes.readUInt32LE(at + name))))
    }
  }
  return { format: 'pe', arch, needed, floor: null }
}

/**
 * Describes a native library. `floor` is the newest version of glibc that it needs, or the oldest macOS on which it runs.
 *
 * @param {Buffer} bytes
 */
export function inspect(bytes) {
  return { size: bytes.length, ...read(bytes) }
}

function read(bytes) {
  if (bytes.length > 64 && bytes.readUInt32BE(0) === 0x7f454c46) return elf(bytes)
  if (bytes.length > 64 && bytes.readUInt32LE(0) === 0xfeedfacf) return macho(bytes)
  if (bytes.length > 64 && bytes.toString('latin1', 0, 2) === 'MZ') return pe(bytes)
  return { format: 'unknown', arch: 'unknown', needed: [], floor: null }
}

/**
 * Lists the reasons why a file is not what its target requires. Empty if it is right.
 *
 * @param {ReturnType<typeof inspect>} found
 * @param {(typeof TARGETS)[number]} target
 */
export function faultsOf(found, target) {
  const wrong = []
  if (found.format !== target.format) wrong.push(`is ${found.format}, not ${target.format}`)
  if (found.arch !== target.arch) wrong.push(`is for ${found.arch}, not ${target.arch}`)
  for (const name of found.needed) {
    if (!target.needs.some((allowed) => allowed.test(name))) wrong.push(`needs ${name}`)
  }
  if (target.floor !== undefined && found.floor !== null && compareVersions(found.floor, target.floor) > 0) {
    wrong.push(`needs glibc ${found.floor}, more than ${target.floor}`)
  }
  if (found.format === 'macho' && found.stringsAt % 8 !== 0) {
    wrong.push(
      'has a string table that is not aligned to 8 B, which macOS 27 rejects: build it with `-C strip=none`',
    )
  }
  if (found.size > BINARY_BYTES_MAX) wrong.push(`has ${found.size} B, more than ${BINARY_BYTES_MAX}`)
  return wrong
}

/** Describes a file in one line. */
export function describe(bytes) {
  const { size, format, arch, needed, floor } = inspect(bytes)
  const oldestSystem = floor === null ? '' : format === 'macho' ? ` macOS>=${floor}` : ` glibc>=${floor}`
  return `${(size / 1e6).toFixed(2)} MB ${format} ${arch}${oldestSystem} needs ${needed.join(' ') || 'nothing'}`
}

if (import.meta.main) {
  const files = process.argv.slice(2)
  if (files.length === 0) process.exitCode = 1
  for (const file of files) {
    const target = TARGETS.find(({ suffix }) => basename(file) === `hearsay.${suffix}.node`)
    const bytes = readFileSync(file)
    const wrong = target === undefined ? ['has the name of no target'] : faultsOf(inspect(bytes), target)
    console.log(
      `${wrong.length === 0 ? 'ok  ' : 'FAIL'} ${basename(file)} ${describe(bytes)} ${wrong.join('; ')}`.trimEnd(),
    )
    if (wrong.length > 0) process.exitCode = 1
  }
}
