import { execFile } from 'node:child_process'
import { appendFileSync, chownSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { must, temporary } from '../../../../scripts/build/tools.mjs'
import { freePort } from '../../../support/ports.mjs'
import { ACCOUNTS, PASSWORD } from './api.ts'
import type { JobRun } from './counts.ts'
import { Daemon, pathOf } from './programs.ts'

/** PostgreSQL does not run as root. */
const NOBODY = 65_534

/** The roles make a session about 3 kB, as an identity provider's tokens do. A report takes 1.5 s. */
const CONTENT = `
insert into users
  select 'user-' || n, (select crypt('${PASSWORD}', gen_salt('bf', 4))),
    array(select md5(role::text) from generate_series(1, 80) role) || 'admin'::text
  from generate_series(0, ${ACCOUNTS - 1}) n;
create function slowly() returns trigger language plpgsql as 'begin perform pg_sleep(1.5); return null; end';
create trigger slowly after insert on reports execute function slowly();`

export interface Postgres {
  urlAt(address: string): string
  jobRuns(): Promise<JobRun[]>
  stop(): Promise<void>
}

/** Starts the database of the service that is installed in `project`. It listens on loopback and on `front`. */
export async function startPostgres(project: string, front: string): Promise<Postgres> {
  const [cwd, port] = [temporary('postgres'), await freePort()]
  const isRoot = process.getuid?.() === 0
  if (isRoot) chownSync(cwd, NOBODY, NOBODY)
  const options = { cwd, ...(isRoot && { uid: NOBODY, gid: NOBODY }) }
  const create = ['--no-sync', '--no-locale', '--auth=trust', '--username=wiki', cwd]
  await promisify(execFile)(pathOf('initdb'), create, options)
  appendFileSync(join(cwd, 'pg_hba.conf'), 'host all all samenet trust\n')
  const addresses = [...new Set(['127.0.0.1', front])].join()
  const line = [pathOf('postgres'), '-D', cwd, '-F', '-h', addresses, '-p', String(port), '-k', '']
  const server = new Daemon('postgres', line, { ...options, killSignal: 'SIGQUIT' })

  const urlAt = (address: string) => `postgres://wiki@${address}:${port}/postgres`
  const query = (sql: string) => must([pathOf('psql'), '-XAtc', sql, urlAt('127.0.0.1')])
  await server.ready(async () => Boolean(await query('select 1')))
  await query(readFileSync(join(project, 'schema.sql'), 'utf8') + CONTENT)
  const runs = `select extract(epoch from scheduled_at) * 1000 as "scheduledAt", finished_at is not null as "isFinished" from job_runs`
  return {
    urlAt,
    jobRuns: async () => JSON.parse(await query(`select coalesce(json_agg(run), '[]') from (${runs}) run`)),
    stop: () => server.kill(),
  }
}
