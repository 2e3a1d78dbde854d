// Starts the opening story, and stops it at the user's first input.
import { send } from './api.ts'

export function connectOpening(): void {
  const listening = new AbortController()
  const takeOver = (): void => {
    listening.abort()
    void send({ type: 'take-over' })
  }
  // Capturing sends this before the action of the control that was used.
  for (const type of ['click', 'keydown'])
    addEventListener(type, takeOver, { capture: true, signal: listening.signal })
  if (!matchMedia('(prefers-reduced-motion: reduce)').matches) void send({ type: 'open' })
}
