// Sets the wall clock of one process of a trial ahead, by the library wall-clock.c. That needs Linux and the C compiler that the build needs too.
import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const SOURCE = fileURLToPath(new URL('./wall-clock.c', import.meta.url))

/**
 * Builds the library in `folder`. Returns the `env` that the processes need, and `setAhead`, which moves the clock of one of them and sets all
 * others right. The process ID 0 moves all. Returns undefined where the library cannot be built.
 */
export function wallClock(folder) {
  if (process.platform !== 'linux') return undefined
  const [library, file] = [join(folder, 'wallclock.so'), join(folder, 'wallclock')]
  if (spawnSync('cc', ['-shared', '-fPIC', '-o', library, SOURCE]).status !== 0) return undefined
  writeFileSync(file, new Int32Array(2))
  return {
    env: { LD_PRELOAD: library, TRIAL_CLOCK: file },
    // The file must not be truncated while it is mapped.
    setAhead: (pid, seconds) => writeFileSync(file, Int32Array.of(pid, seconds), { flag: 'r+' }),
  }
}
