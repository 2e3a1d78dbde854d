// The metrics of jobs and rosters. They describe the whole cluster, as this member's replica shows it.
import { attempt } from '../../common/errors.ts'
import type { OperatedCluster } from '../operated.ts'
import { listJobs } from '../operator/jobs.ts'
import { listRosters } from '../operator/rosters.ts'
import type { JobSummary, RosterSummary, SharingMember } from '../operator/work-types.ts'
import type { Family, Sample } from './families.ts'

/** Maximum series of one family. Every member exports them, so Prometheus stores this many for each member. */
const SERIES_MAX = 256

const STATUSES: readonly SharingMember['status'][] = ['joining', 'active', 'leaving']

function gauge(name: string, help: string, samples: Sample[]): Family {
  // Alerts read the series that are not 0, so those are the last to be omitted.
  const kept =
    samples.length > SERIES_MAX ? samples.sort((a, b) => b.value - a.value).slice(0, SERIES_MAX) : samples
  return { name: `hearsay_${name}`, help, type: 'gauge', aggregator: 'max', samples: kept }
}

function jobFamilies(jobs: readonly JobSummary[]): Family[] {
  // Prometheus sets the label `job` itself, and on Kubernetes also `namespace`.
  const labelsOf = ({ namespace = '', name }: JobSummary): Sample['labels'] => ({ space: namespace, name })
  const each = (read: (job: JobSummary) => number): Sample[] =>
    jobs.map((job) => ({ labels: labelsOf(job), value: read(job) }))
  const byWorker = jobs.flatMap((job) =>
    job.workers.map(({ name, keys }) => ({ labels: { ...labelsOf(job), worker: name }, value: keys })),
  )
  return [
    gauge(
      'job_keys',
      'Keys of a job of leadEach.',
      each(({ keys }) => keys),
    ),
    gauge(
      'job_unassigned_keys',
      'Keys of a job whose function runs on no member.',
      each(({ unassigned }) => unassigned),
    ),
    gauge(
      'job_workers',
      'Live members that work for a job.',
      each(({ workers }) => workers.length),
    ),
    gauge('job_worker_keys', 'Keys of a job that one worker leads.', byWorker),
  ]
}

function rosterFamilies(rosters: readonly RosterSummary[]): Family[] {
  const each = (read: (roster: RosterSummary) => number): Sample[] =>
    rosters.map((roster) => ({ labels: { roster: roster.name }, value: read(roster) }))
  // Users often add a label `member` for the process that is scraped.
  const eachMember = (read: (member: SharingMember, roster: RosterSummary) => number): Sample[] =>
    rosters.flatMap((roster) =>
      roster.members.map((member) => ({
        labels: { roster: roster.name, roster_member: member.name },
        value: read(member, roster),
      })),
    )
  const byStatus = rosters.flatMap(({ name, members }) =>
    STATUSES.map((status) => ({
      labels: { roster: name, status },
      value: members.filter((member) => member.status === status).length,
    })),
  )
  return [
    gauge('roster_members', 'Members of a roster, live or not.', byStatus),
    gauge(
      'roster_missing_members',
      'Members of a roster that are not live, except those that are leaving.',
      each(({ missing }) => missing.length),
    ),
    gauge(
      'roster_change_pending',
      '1 while a change of the roster is pending.',
      each(({ change }) => Number(change !== null)),
    ),
    gauge(
      'roster_member_share',
      'Fraction of the keys whose first owner is this roster member.',
      eachMember(({ share }) => share),
    ),
    gauge(
      'roster_member_missing',
      '1 while this roster member is missing.',
      eachMember(({ name }, { missing }) => Number(missing.includes(name))),
    ),
    gauge(
      'roster_member_filling',
      '1 while the pending change waits for this roster member.',
      eachMember(({ filling }) => Number(filling)),
    ),
  ]
}

/** The metrics of jobs and rosters as Prometheus families. They have no samples once the member has stopped. */
export function workFamilies(cluster: OperatedCluster): Family[] {
  return [
    ...jobFamilies(attempt(() => listJobs(cluster)) ?? []),
    ...rosterFamilies(attempt(() => listRosters(cluster)) ?? []),
  ]
}
