import { type IncomingHttpHeaders, request } from 'node:http'
import type { Logger } from '../../ts/index.ts'

export interface Answered {
  status: number
  headers: IncomingHttpHeaders
  text: string
  // biome-ignore lint/suspicious/noExplicitAny: tests look into any answer
  json: any
}

/** A request with exactly these headers and this path, which `fetch` would tidy up. `skipsAnswer` suits endless streams. */
export function ask(
  port: number,
  path: string,
  options: { method?: string; headers?: Record<string, string>; body?: unknown; skipsAnswer?: boolean } = {},
): Promise<Answered> {
  const { method = 'GET', headers = {}, body, skipsAnswer = false } = options
  return new Promise((resolve, reject) => {
    const sent = request(
      { host: '127.0.0.1', port, path, method, headers, agent: false },
      async (response) => {
        if (skipsAnswer) {
          response.destroy()
          return resolve({
            status: response.statusCode ?? 0,
            headers: response.headers,
            text: '',
            json: undefined,
          })
        }
        let text = ''
        for await (const chunk of response.setEncoding('utf8')) text += chunk
        const type = response.headers['content-type'] ?? ''
        const json = type.startsWith('application/json') ? JSON.parse(text) : undefined
        resolve({ status: response.statusCode ?? 0, headers: response.headers, text, json })
      },
    )
    sent.on('error', reject)
    sent.end(body === undefined ? undefined : typeof body === 'string' ? body : JSON.stringify(body))
  })
}

export interface Line {
  level: string
  message: string
  fields: Record<string, unknown>
}

/** A logger that appends to `lines`. */
export function collect(lines: Line[]): Logger {
  const write = (level: string) => (fields: object, message: string) =>
    void lines.push({ level, message, fields: { ...fields } })
  return Object.fromEntries(['info', 'warn', 'error'].map((level) => [level, write(level)]))
}
