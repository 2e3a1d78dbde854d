// Users and pages must never be lost, so they are in PostgreSQL.
import pg from 'pg'
import type { Logger } from 'pino'

export type User = { name: string; roles: string[] }
export type Page = { text: string; version: number }

export class Database {
  readonly #pool: pg.Pool

  constructor(connectionString: string, logger: Logger) {
    this.#pool = new pg.Pool({ connectionString })
    this.#pool.on('error', (error) => logger.warn(error, 'an idle database connection failed'))
  }

  async authenticate(name: string, password: string): Promise<User | undefined> {
    const sql = 'select name, roles from users where name = $1 and password_hash = crypt($2, password_hash)'
    return (await this.#pool.query<User>(sql, [name, password])).rows[0]
  }

  async readPage(id: string): Promise<Page | undefined> {
    return (await this.#pool.query<Page>('select text, version from pages where id = $1', [id])).rows[0]
  }

  async writePage(id: string, text: string): Promise<Page | undefined> {
    const sql = `insert into pages (id, text) values ($1, $2)
      on conflict (id) do update set text = $2, version = pages.version + 1 returning text, version`
    return (await this.#pool.query<Page>(sql, [id, text])).rows[0]
  }

  /** A crash leaves a row without `finished_at` in `job_runs`, on which you can alert. */
  async writeReport(scheduledAt: Date): Promise<void> {
    const start = 'insert into job_runs (scheduled_at) values ($1) returning id'
    const [run] = (await this.#pool.query<{ id: number }>(start, [scheduledAt])).rows
    await this.#pool.query('insert into reports select $1, count(*) from pages', [scheduledAt])
    await this.#pool.query('update job_runs set finished_at = now() where id = $1', [run?.id])
  }

  close(): Promise<void> {
    return this.#pool.end()
  }
}
