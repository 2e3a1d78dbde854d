import { plain, quoteForShell } from '../common/plain.ts'
import type { JobDetails, JobKey, JobSummary } from '../operation/operator/work-types.ts'
import { pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { type Cell, table } from './text.ts'

function formatJobs(jobs: readonly JobSummary[], colour: boolean): string {
  const hasNamespaces = jobs.some(({ namespace }) => namespace !== undefined)
  const rows = jobs.map(({ name, namespace = '', keys, unassigned, workers, deadWorkers = [] }): Cell[] => [
    plain(name),
    ...(hasNamespaces ? [plain(namespace)] : []),
    String(keys),
    [String(unassigned), unassigned > 0 ? 'bad' : 'good'],
    [
      ...workers.map((worker) => `${plain(worker.name)}=${worker.keys}`),
      ...deadWorkers.map((worker) => `${plain(worker)}=dead`),
    ].join(' '),
  ])
  return table(
    ['JOB', ...(hasNamespaces ? ['NAMESPACE'] : []), 'KEYS', 'UNASSIGNED', 'WORKERS'],
    rows,
    colour,
  )
}

async function printJobs({ client, args, json, colour, output }: Context): Promise<void> {
  const wanted = args.text('namespace')
  const all = await client.request<{ jobs: JobSummary[] }>('v1/jobs')
  const jobs = all.jobs.filter(({ namespace = '' }) => namespace === (wanted ?? namespace))
  output({ jobs }, jobs.length === 0 ? 'No live member runs leadEach.\n' : formatJobs(jobs, colour))
  const idle = jobs.find(({ unassigned }) => unassigned > 0)
  if (idle === undefined || json) return
  const option =
    idle.namespace === undefined ? '' : `--namespace=${quoteForShell(idle.namespace).replace(/^-- /, '')} `
  // Use stderr, because stdout may be piped to another program.
  process.stderr.write(
    `To see the keys without a worker: hearsay jobs --unassigned ${option}${quoteForShell(idle.name)}\n`,
  )
}

function workerCell({ worker, stoppingOn }: JobKey): Cell {
  if (worker !== null) return plain(worker)
  return [stoppingOn === undefined ? 'none' : `none (still stopping on ${plain(stoppingOn)})`, 'bad']
}

async function printKeys({ client, args, colour, output }: Context, name: string): Promise<void> {
  const query: [string, string][] = [['namespace', args.text('namespace') ?? '']]
  const job = await client.request<JobDetails>(pathWithSegment('v1/jobs/', name), { query })
  const list = args.flag('unassigned') ? job.list.filter(({ worker }) => worker === null) : job.list
  const rows = list.map((one) => [plain(one.key), workerCell(one)])
  const unnamed =
    job.unnamed > 0 ? `and ${job.unnamed} more without a worker, whose names are not known\n` : ''
  output(
    { ...job, list },
    `${formatJobs([job], colour)}\n${table(['KEY', 'WORKER'], rows, colour)}${unnamed}`,
  )
}

export const jobs: Command = {
  name: 'jobs',
  usage: '[NAME] [--namespace NAME] [--unassigned]',
  summary: 'lists the jobs of leadEach with the keys per worker, or all keys of one job',
  details: [
    'Any member can answer, also one that runs no job. A job is listed while it has a worker that is live, or that hearsay health reports as dead.',
    'A key is unassigned while it moves, while its function waits for a retry or ignores its signal, if only dead workers list it, and without a quorum. For the cause, run hearsay health on the workers.',
  ].join('\n'),
  options: {
    namespace: { value: 'NAME', help: 'the namespace of the job' },
    unassigned: { help: 'with NAME, only the keys without a worker' },
  },
  arguments: [0, 1],
  run: (context) =>
    context.words[0] === undefined ? printJobs(context) : printKeys(context, context.words[0]),
}
