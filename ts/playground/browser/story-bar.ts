import type { View } from '../model.ts'
import { send } from './api.ts'
import { byId, fill, html, setAttributes, setText } from './dom.ts'
import { setSlow } from './player-bar.ts'
import { openPanel } from './tabs.ts'

const INTRODUCTION =
  'These are real hearsay members in one process, and every message that is drawn was really sent. Play a story, or select a member and write a key, silence it or kill it.'

let lastCue: number | undefined

export function drawStories({ all, current }: View['stories']): void {
  const bar = byId('stories')
  if (bar.children.length === 0) {
    const buttons = all.map(({ id, title }) => {
      const button = html('button', { type: 'button', 'data-story': id }, title)
      button.addEventListener('click', () => send({ type: 'story', id }))
      return button
    })
    fill(bar, ...buttons)
  }
  for (const button of bar.querySelectorAll('button'))
    setAttributes(button, { 'aria-pressed': String(button.dataset.story === current?.id) })
  setText(byId('story-text'), all.find(({ id }) => id === current?.id)?.text ?? INTRODUCTION)
  setText(byId('story-step'), current === null ? '' : (current.step ?? 'Finished. You can take over.'))
  byId('story-step').classList.toggle('is-playing', typeof current?.step === 'string')
  if (current !== null && current.cue !== lastCue) {
    setSlow(current.isSlow)
    openPanel(current.panel)
    // On a phone, the trees are below the fold.
    if (current.panel === 'merkle') byId('trees').scrollIntoView({ block: 'nearest' })
  }
  lastCue = current?.cue
}
