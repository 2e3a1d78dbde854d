import type { Panel } from '../model.js'
import { byId, setAttributes } from './dom.js'

const PANELS: readonly Panel[] = ['gossip', 'detection', 'partition', 'traffic']

export function openPanel(panel: Panel): void {
  for (const name of PANELS) {
    setAttributes(byId(`tab-${name}`), { 'aria-selected': String(name === panel) })
    byId(`panel-${name}`).hidden = name !== panel
  }
}

export function connectTabs(): void {
  for (const name of PANELS) byId(`tab-${name}`).addEventListener('click', () => openPanel(name))
  // An action opens the panel that shows its effect. In a split, that of a write is the differing key.
  const effects = {
    silence: 'detection',
    kill: 'detection',
    leave: 'detection',
    split: 'partition',
    add: 'traffic',
  } as const
  for (const [id, panel] of Object.entries(effects))
    byId(id).addEventListener('click', () => openPanel(panel))
  const showWrite = (): void =>
    openPanel(byId('stage').classList.contains('is-split') ? 'partition' : 'gossip')
  for (const id of ['write', 'delete']) byId(id).addEventListener('click', showWrite)
}
