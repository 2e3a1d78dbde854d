// The CPU time and the memory of this process.
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

setFlagsFromString('--expose-gc')
const collectGarbage: () => void = runInNewContext('gc')

/** The JavaScript heap and its buffers after a garbage collection, in MB. It omits the addon's memory. */
export function memoryMb(): number {
  // Buffers are freed in the background, which only the next collection waits for.
  collectGarbage()
  collectGarbage()
  const { heapUsed, external } = process.memoryUsage()
  return (heapUsed + external) / 1e6
}

/** The CPU time of all threads during `step`, in milliseconds. */
export async function cpuMsOf(step: () => unknown): Promise<number> {
  const before = process.cpuUsage()
  await step()
  const { user, system } = process.cpuUsage(before)
  return (user + system) / 1_000
}
