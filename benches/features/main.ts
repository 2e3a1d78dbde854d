// The CPU time of single features beside a baseline, at two sizes. Linux only. `--only NAME,NAME` selects tasks.
import { prepare } from '../peers/build.mjs'
import { setUp, someOf, startTable, text } from '../runner.mjs'
import { measure, type Task } from './measure.ts'

const { options } = await setUp({ only: text })
const { redis: missing } = await prepare(['redis'])
if (missing !== undefined) throw new Error(`the benchmark needs Redis: ${missing}`)

// Imported after the build, because they load the built library.
const modules = await Promise.all([
  import('./scans.ts'),
  import('./storage.ts'),
  import('./stores.ts'),
  import('./transports.ts'),
  import('./opentelemetry.ts'),
])
const tasks: Record<string, Task> = Object.assign({}, ...modules.map(({ TASKS }) => TASKS))
const names = options.only === undefined ? Object.keys(tasks) : someOf(Object.keys(tasks))(options.only)

const row = startTable(
  'task',
  'N',
  'CPU, ms',
  'longest turn, ms',
  'baseline',
  'CPU, ms',
  'longest turn, ms',
  'ratio',
)
for (const task of names.map((name) => tasks[name] as Task)) {
  for (const size of [task.size, 10 * task.size]) {
    const [own, other] = await measure(task, size)
    const cells = ({ cpuMs, blockMs }: typeof own): string[] => [cpuMs.toFixed(1), blockMs.toFixed(0)]
    row(task.title, size, ...cells(own), task.baseline, ...cells(other), (own.cpuMs / other.cpuMs).toFixed(2))
  }
}
// Hocuspocus keeps the timers of its debounced stores, which would delay the exit by ten minutes.
process.exit(0)
