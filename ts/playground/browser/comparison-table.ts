import { canChooseFlush, hasRounds, type Style, type StyleResult } from '../model.ts'
import { type Child, html, note, table } from './dom.ts'
import { duration, exactBytes, STYLE_LABELS } from './format.ts'

/** The expected rounds until n members have a rumor, with one call in each round, up to an added constant. */
const PUBLISHED: Partial<Record<Style, { formula: string; rounds(n: number): number }>> = {
  push: { formula: 'log₂ n + ln n', rounds: (n) => Math.log2(n) + Math.log(n) },
  pull: { formula: 'log₂ n + log₂ ln n', rounds: (n) => Math.log2(n) + Math.log2(Math.log(n)) },
  'push-pull': {
    formula: 'log₃ n + log₂ ln n',
    rounds: (n) => Math.log(n) / Math.log(3) + Math.log2(Math.log(n)),
  },
}
/** The formulas describe large groups, and are meaningless for smaller ones than this. */
const MEMBERS_MIN = 4

function published({ settings, members }: StyleResult): Child {
  const { style, fanout, flush, lossPercent } = settings
  const { formula, rounds } = PUBLISHED[style] ?? {}
  const isFlushed = flush && canChooseFlush(style)
  if (rounds === undefined || fanout !== 1 || isFlushed || lossPercent > 0 || members < MEMBERS_MIN)
    return '–'
  return html('span', {}, html('small', {}, `${formula} =`), rounds(members).toFixed(1))
}

function measured({ settings, durationsMs }: StyleResult): Child {
  const mean = durationsMs.reduce((sum, ms) => sum + ms, 0) / durationsMs.length
  const format = (ms: number): string =>
    hasRounds(settings) ? (ms / settings.intervalMs).toFixed(1) : duration(ms)
  const each = durationsMs.map(format)
  return html(
    'span',
    {},
    each.length > 1 && html('small', { title: each.join(', ') }, `mean of ${each.length}:`),
    html('b', {}, format(mean)),
  )
}

function swatch({ settings }: StyleResult, detail: string): Child {
  return html(
    'span',
    { class: `swatch style-${settings.style}` },
    STYLE_LABELS[settings.style],
    html('small', {}, detail),
  )
}

export function drawComparison(results: readonly StyleResult[]): Child[] {
  const rounds = results.map((result) => [
    swatch(result, `n = ${result.members}`),
    measured(result),
    published(result),
  ])
  const costs = results.map((result) => {
    const { valueBytes, copies, bytes, bytesUntilAll, isFinished, isEarlier } = result
    const bound = isFinished ? '' : '≥ '
    const name = swatch(result, `${exactBytes(valueBytes)} value${isEarlier ? ', an earlier write' : ''}`)
    return [name, bound + copies, exactBytes(bytesUntilAll), bound + exactBytes(bytes - bytesUntilAll)]
  })
  return [
    table('numbers comparison', ['Style', 'Rounds', 'Published'], rounds),
    table('numbers comparison costs', ['Last write', 'Copies', 'Until all have it', 'Afterwards'], costs),
    note(
      'A write counts once all members have it, unless a fault or other gossip has disturbed it. ≥ means that its gossip had not stopped yet. By chance, push and pull can be about five rounds off, and push-pull two, so write again for a mean. The formulas omit a constant of up to about one round. With a tiny value, polls cost more than redundant copies. The buttons above also set the fanout, the delay and the time until a repair.',
    ),
  ]
}
