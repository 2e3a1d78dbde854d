// The buttons that act on the cluster and on the selected member.
import type { Action, MemberAction, View } from '../model.ts'
import { send } from './api.ts'
import { byId, ignoreSecondClick, onPress, setEnabled, setText } from './dom.ts'
import { count } from './format.ts'
import { setSlow } from './player-bar.ts'

let [member, isSilenced, isSplit] = ['', false, false]

const typed = (id: string): string => byId<HTMLInputElement>(id).value

/** Sends a write or delete, with the cluster in view. */
function watch(action: Action): void {
  byId('stage').scrollIntoView({ block: 'nearest' })
  void send(action)
}

export function connectControls(): void {
  // A second press would fail, repeat or undo the first. Only Add is worth pressing in quick succession.
  for (const id of ['write', 'delete', 'silence', 'kill', 'leave', 'restart', 'split', 'fill', 'reset'])
    ignoreSecondClick(id)
  for (const type of ['add', 'reset', 'fill'] as const) onPress(type, () => send({ type }))
  // A story may have turned it off.
  onPress('reset', () => setSlow(true))
  for (const type of ['kill', 'leave', 'restart'] satisfies MemberAction[])
    onPress(type, () => send({ type, member }))
  onPress('silence', () => send({ type: isSilenced ? 'resume' : 'silence', member }))
  onPress('split', () => send({ type: isSplit ? 'heal' : 'split' }))
  onPress('delete', () => watch({ type: 'delete', member, key: typed('key') }))
  byId('write-form').addEventListener('submit', (event) => {
    event.preventDefault()
    watch({ type: 'write', member, key: typed('key'), value: typed('value') })
  })
}

export function drawControls(cluster: View['cluster']): void {
  const { members, selected, isRestarting, packetsMissed } = cluster
  const isUp = (condition: string | undefined): boolean => condition === 'running' || condition === 'silenced'
  const condition = members.find(({ name }) => name === selected)?.condition
  ;[member, isSilenced, isSplit] = [selected, condition === 'silenced', cluster.isSplit]
  setText(byId('selected'), selected)
  setText(byId('silence'), isSilenced ? 'Reconnect' : 'Silence')
  setText(byId('split'), isSplit ? 'Heal' : 'Split')
  for (const id of ['write', 'delete', 'silence', 'kill', 'leave']) setEnabled(id, isUp(condition))
  const running = count(members.filter((one) => isUp(one.condition)).length, 'member')
  setText(byId('cluster-note'), isRestarting ? 'restarting…' : running)
  byId('missed').hidden = packetsMissed === 0
  const missed = `The tap overflowed: ${count(packetsMissed, 'packet')} could not be drawn or counted.`
  setText(byId('missed'), packetsMissed === 0 ? '' : missed)
}
