// The eight platforms that have a binary: what each binary must be like, and how it can be built and run on this machine.
import { readFileSync } from 'node:fs'

/** What the platforms of each system have in common. */
const GNU = {
  glibc: '2.17',
  format: 'elf',
  needs: [/^(libc|libm)\.so\.6$/, /^libpthread\.so\.0$/, /^libdl\.so\.2$/, /^librt\.so\.1$/, /^ld-linux-/],
  floor: '2.28',
}
const MUSL = { format: 'elf', needs: [/^libc\.so$/, /^libc\.musl-/] }
const DARWIN = { format: 'macho', needs: [/^\/usr\/lib\//, /^\/System\/Library\//] }
const WINDOWS = {
  format: 'pe',
  // vcruntime140.dll is not allowed, because neither Windows nor Node.js contains it.
  needs: [
    /^(kernel32|ntdll|ws2_32|bcryptprimitives|bcrypt|advapi32|userenv|ucrtbase|iphlpapi)\.dll$/i,
    /^api-ms-win-/i,
    /^node\.exe$/i,
  ],
}

/** Largest size of a binary. */
export const BINARY_BYTES_MAX = 12_000_000

/**
 * `suffix` is the end of the package's name, `triple` the compiler's name of the target. `needs` are the only libraries that the file
 * may need, and `floor` is the newest version of glibc. `run` says how Node.js for this platform can run on an x64 Linux.
 */
export const TARGETS = [
  { suffix: 'linux-x64-gnu', triple: 'x86_64-unknown-linux-gnu', arch: 'x64', run: 'native', ...GNU },
  { suffix: 'linux-arm64-gnu', triple: 'aarch64-unknown-linux-gnu', arch: 'arm64', run: 'qemu', ...GNU },
  { suffix: 'linux-x64-musl', triple: 'x86_64-unknown-linux-musl', arch: 'x64', run: 'musl', ...MUSL },
  {
    suffix: 'linux-arm64-musl',
    triple: 'aarch64-unknown-linux-musl',
    arch: 'arm64',
    run: 'qemu-musl',
    ...MUSL,
  },
  { suffix: 'darwin-x64', triple: 'x86_64-apple-darwin', arch: 'x64', ...DARWIN },
  { suffix: 'darwin-arm64', triple: 'aarch64-apple-darwin', arch: 'arm64', ...DARWIN },
  {
    suffix: 'win32-x64-msvc',
    triple: 'x86_64-pc-windows-msvc',
    // The C runtime of MSVC is in no package registry. So on this machine the same code is built for the GNU target, only to test it.
    stand: 'x86_64-pc-windows-gnu',
    arch: 'x64',
    run: 'wine',
    ...WINDOWS,
  },
  {
    suffix: 'win32-arm64-msvc',
    triple: 'aarch64-pc-windows-msvc',
    arch: 'arm64',
    skip: 'needs the C runtime of msvc, and no emulator of arm64 Windows is known',
    ...WINDOWS,
  },
]

const { napi } = JSON.parse(readFileSync(new URL('../../../package.json', import.meta.url), 'utf8'))

/**
 * The name of the npm package with the binary of a target.
 *
 * @param {string} suffix
 */
export const packageOf = (suffix) => `${napi.packageName}-${suffix}`
