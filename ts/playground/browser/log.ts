import type { LogLine } from '../model.ts'
import { byId, fill, html } from './dom.ts'

export function drawLog(lines: readonly LogLine[]): void {
  const items = lines.map(({ at, kind, text }) => {
    const time = html('time', {}, new Date(at).toTimeString().slice(0, 8))
    return html('li', {}, time, html('i', { class: kind }), html('span', {}, text))
  })
  fill(byId('log'), ...items)
}
