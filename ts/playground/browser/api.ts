import type { Action } from '../model.ts'
import { byId, setText } from './dom.ts'

const ERROR_SHOWN_MS = 8_000
let errorTimer: number | undefined

function showError(text: string): void {
  const box = byId('error')
  setText(box, text)
  box.hidden = text === ''
  clearTimeout(errorTimer)
  if (text !== '') errorTimer = setTimeout(() => showError(''), ERROR_SHOWN_MS)
}

/** Sends an action, and resolves with whether it succeeded. The page shows why it did not, after `reword`. */
export async function send(action: Action, reword = (message: string): string => message): Promise<boolean> {
  const headers = { 'content-type': 'application/json' }
  try {
    const response = await fetch('actions', { method: 'POST', headers, body: JSON.stringify(action) })
    const { error } = (await response.json()) as { error?: { message: string } }
    showError(error === undefined ? '' : reword(error.message))
    return response.ok
  } catch {
    showError('the playground does not answer: start it again with hearsay playground')
    return false
  }
}
