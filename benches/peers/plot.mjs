// Draws one figure of a question as bars: a group for each size of the cluster, and in it a bar for each library. The scale is logarithmic,
// because the values differ by powers of ten.
import { quantile } from '../processes.mjs'
import { number } from '../report.mjs'

const [WIDTH, LEFT, RIGHT, BAR, GAP, TOP] = [760, 190, 120, 18, 14, 48]
const COLOURS = ['#1a7f5a', '#7b8794', '#9aa5b1', '#b8c0c9', '#5f6b7a', '#cbd2d9']

const escapeXml = (text) => text.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('>', '&gt;')
const text = (x, y, content, more = '') => `<text x="${x}" y="${y}"${more}>${escapeXml(content)}</text>`

/**
 * @param {string} title
 * @param {{ members: number, unit: string, runs: Record<string, number[]> }[]} rows
 */
export function plot(title, rows) {
  const names = [...new Set(rows.flatMap(({ runs }) => Object.keys(runs)))]
  const values = rows.map(({ runs }) => names.map((name) => quantile(runs[name] ?? [], 0.5)))
  const shown = values.flat().filter((value) => value > 0 && Number.isFinite(value))
  if (shown.length === 0) return undefined
  const low = 10 ** Math.floor(Math.log10(Math.min(...shown)))
  const decades = Math.max(1, Math.ceil(Math.log10(Math.max(...shown) / low)))
  const length = (value) => {
    if (value === Number.POSITIVE_INFINITY) return WIDTH - LEFT - RIGHT
    if (!(value > low)) return 1
    return ((WIDTH - LEFT - RIGHT) * Math.log10(value / low)) / decades
  }
  const parts = []
  let y = TOP
  for (const [i, { members, unit }] of rows.entries()) {
    parts.push(text(8, y + 13, `${members} members`, ' font-weight="600"'))
    for (const [j, name] of names.entries()) {
      const value = values[i][j]
      if (value === null || Number.isNaN(value)) continue
      const width = length(value).toFixed(1)
      // An infinite value means that the cluster never got there. Its bar is paler.
      const open = value === Number.POSITIVE_INFINITY ? ' fill-opacity="0.35"' : ''
      parts.push(
        text(LEFT - 8, y + 13, name, ' text-anchor="end"'),
        `<rect x="${LEFT}" y="${y}" width="${width}" height="${BAR - 3}" fill="${COLOURS[j % COLOURS.length]}"${open}/>`,
        text(LEFT + Number(width) + 6, y + 13, withUnit(value, unit)),
      )
      y += BAR
    }
    y += GAP
  }
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${y}" font-family="system-ui, sans-serif" font-size="13" fill="#1f2933">`,
    `<rect width="${WIDTH}" height="${y}" fill="#fff"/>`,
    text(8, 24, title, ' font-size="16" font-weight="600"'),
    text(WIDTH - 8, 24, 'log scale', ' text-anchor="end" fill="#7b8794"'),
    ...parts,
    '</svg>\n',
  ].join('\n')
}

function withUnit(value, unit) {
  const shown = number(value, unit)
  return / s$|never/.test(shown) ? shown : `${shown} ${unit}`
}
