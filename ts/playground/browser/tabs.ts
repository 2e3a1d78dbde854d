import type { Panel } from '../model.ts'
import { arrowStep, byId, onPress, setAttributes } from './dom.ts'

const PANELS: readonly Panel[] = ['gossip', 'detection', 'partition', 'merkle', 'traffic']

/** The panel that shows the effect of each button. */
const EFFECTS = {
  silence: 'detection',
  kill: 'detection',
  leave: 'detection',
  add: 'traffic',
} as const

let current: Panel = 'gossip'
let onOpen = (): void => {}

export const currentPanel = (): Panel => current

export function openPanel(panel: Panel): void {
  current = panel
  for (const name of PANELS) {
    const isOpen = name === panel
    setAttributes(byId(`tab-${name}`), { 'aria-selected': String(isOpen), tabindex: isOpen ? 0 : -1 })
    byId(`panel-${name}`).hidden = !isOpen
  }
  onOpen()
}

/** `listener` is called after a panel has opened. */
export function connectTabs(listener: () => void): void {
  openPanel(current)
  onOpen = listener
  for (const [at, name] of PANELS.entries()) {
    onPress(`tab-${name}`, () => openPanel(name))
    byId(`tab-${name}`).addEventListener('keydown', (event) => {
      const next = PANELS.at((at + arrowStep(event)) % PANELS.length) ?? name
      if (next === name) return
      event.preventDefault()
      openPanel(next)
      byId(`tab-${next}`).focus()
    })
  }
  for (const [id, panel] of Object.entries(EFFECTS)) onPress(id, () => openPanel(panel))
  // In a split, the effect of a write is the key that differs.
  const isSplit = (): boolean => byId('stage').classList.contains('is-split')
  for (const id of ['write', 'delete']) onPress(id, () => openPanel(isSplit() ? 'partition' : 'gossip'))
  onPress('split', () => openPanel(isSplit() ? 'merkle' : 'partition'))
}
