import type { Style } from '../model.ts'

export { bytes, duration } from '../../common/units.ts'

export const STYLE_LABELS: Readonly<Record<Style, string>> = {
  tree: 'relay tree',
  'push-pull': 'push-pull',
  push: 'push',
  pull: 'pull',
  'lazy-push': 'lazy push',
}

export const exactBytes = (n: number): string => `${n.toLocaleString('en')} B`

export const count = (n: number, unit: string): string =>
  `${n.toLocaleString('en')} ${unit}${n === 1 ? '' : 's'}`
