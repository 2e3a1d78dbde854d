import type { Mode } from '../model.js'

export const MODE_LABELS: Readonly<Record<Mode, string>> = {
  tree: 'push-pull, relay tree',
  'push-pull': 'push-pull, random peers',
  push: 'push',
  pull: 'pull (lazy push)',
  'pull-only': 'pull-only',
}

export const bytes = (n: number): string =>
  n < 1_000 ? `${Math.round(n)} B` : n < 1e6 ? `${(n / 1e3).toFixed(1)} kB` : `${(n / 1e6).toFixed(1)} MB`

export const duration = (ms: number): string =>
  ms < 1_000 ? `${Math.round(ms)} ms` : `${(ms / 1_000).toFixed(1)} s`

export const count = (n: number, unit: string): string =>
  `${n.toLocaleString('en')} ${unit}${n === 1 ? '' : 's'}`
