// The buttons that pause, step and replay the recording on the stage.
import { byId, onPress, setAttributes, setEnabled, setText } from './dom.ts'
import type { Player } from './player.ts'

const slider = (): HTMLInputElement => byId('position')

export const isSlow = (): boolean => byId<HTMLInputElement>('slow').checked

export function setSlow(isSlow: boolean): void {
  byId<HTMLInputElement>('slow').checked = isSlow
}

/** `active` returns the player of the recording that is shown. */
export function connectPlayerBar(active: () => Player): void {
  onPress('step-back', () => active().seek(active().position - 1))
  onPress('step-on', () => active().stepOn())
  onPress('play', () => {
    const player = active()
    if (player.isAtEnd) player.replay()
    else player.isPlaying = !player.isPlaying
  })
  slider().addEventListener('input', () => active().seek(slider().valueAsNumber))
}

export function drawPlayerBar(player: Player, narration: string): void {
  const { steps, position, isAtEnd, isPlaying } = player
  const action = isPlaying ? 'Pause' : 'Play'
  const label = isAtEnd ? 'Replay' : action
  setText(byId('play'), steps.length === 0 ? 'Play' : label)
  setEnabled('play', steps.length > 0)
  setEnabled('step-back', position > 0)
  setEnabled('step-on', !isAtEnd)
  setAttributes(slider(), { max: steps.length, 'aria-valuetext': narration })
  slider().valueAsNumber = position
  setAttributes(byId('player'), { 'data-position': position })
  // Screen readers announce the steps that the user takes, but not a whole playback.
  setAttributes(byId('narration'), { 'aria-live': isPlaying ? 'off' : 'polite' })
  setText(byId('narration'), narration)
}
