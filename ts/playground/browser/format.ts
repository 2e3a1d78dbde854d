import type { Style } from '../model.js'

export const STYLE_LABELS: Readonly<Record<Style, string>> = {
  tree: 'relay tree',
  'push-pull': 'push-pull',
  push: 'push',
  pull: 'pull',
  'lazy-push': 'lazy push',
}

export const bytes = (n: number): string =>
  n < 1_000 ? `${Math.round(n)} B` : n < 1e6 ? `${(n / 1e3).toFixed(1)} kB` : `${(n / 1e6).toFixed(1)} MB`

export const exactBytes = (n: number): string => `${n.toLocaleString('en')} B`

export const duration = (ms: number): string =>
  ms < 1_000 ? `${Math.round(ms)} ms` : `${(ms / 1_000).toFixed(1)} s`

export const count = (n: number, unit: string): string =>
  `${n.toLocaleString('en')} ${unit}${n === 1 ? '' : 's'}`
