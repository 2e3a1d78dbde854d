// Plays the recordings on the stage: the Merkle walk while its panel is open, and otherwise the latest write.
import type { Repair, Spread, View, Walk } from '../model.ts'
import { spreadSteps, walkSteps } from '../playback.ts'
import { drawPlayhead } from './gossip-panel.ts'
import { drawMerkle } from './merkle-panel.ts'
import { Player } from './player.ts'
import { connectPlayerBar, drawPlayerBar, isSlow } from './player-bar.ts'
import { EMPTY_SCENE, type Scene, spreadScene, walkScene } from './scene.ts'
import { drawStage } from './stage.ts'
import { currentPanel } from './tabs.ts'

const [spreadPlayer, walkPlayer] = [new Player(), new Player()]
let cluster: View['cluster'] | undefined
let spread: Spread | null = null
let walk: Walk | null = null
let repair: Repair | null = null
/** Describes the last frame, so that a still picture costs nothing. Empty if it is out of date. */
let drawn = ''
let lastFrameAt = 0

const shownWalk = (): Walk | null => (currentPanel() === 'merkle' ? walk : null)
const activePlayer = (): Player => (shownWalk() === null ? spreadPlayer : walkPlayer)

export function redrawStage(): void {
  drawn = ''
}

export function showCluster(value: View['cluster']): void {
  cluster = value
  redrawStage()
}

export function loadSpread(value: Spread | null): void {
  spread = value
  spreadPlayer.load(value?.id, value === null ? [] : spreadSteps(value), value?.recordedMs ?? 0)
  redrawStage()
}

export function loadWalk(value: Walk | null): void {
  walk = value
  const steps = value === null ? [] : walkSteps(value)
  walkPlayer.load(value?.id, steps, steps.at(-1)?.toMs ?? 0)
  redrawStage()
}

export function loadRepair(value: Repair | null): void {
  repair = value
  redrawStage()
}

function currentScene(): Scene {
  const shown = shownWalk()
  if (shown !== null) return walkScene(shown, walkPlayer)
  if (spread === null) return EMPTY_SCENE
  const scene = spreadScene(spread, spreadPlayer)
  // The other panels are about failures and replicas, which the paths of an old write would hide.
  if (currentPanel() === 'gossip' || !scene.isPresent) return scene
  const holdings = new Map([...scene.holdings].map(([name, holding]) => [name, { ...holding, from: null }]))
  return { ...scene, flights: [], holdings }
}

function drawFrame(at: number): void {
  requestAnimationFrame(drawFrame)
  const player = activePlayer()
  player.advance(at - lastFrameAt, isSlow())
  lastFrameAt = at
  const frame = `${player.shownMs} ${player.isPlaying} ${player.isAtEnd}`
  if (cluster === undefined || frame === drawn) return
  drawn = frame
  const scene = currentScene()
  drawStage(cluster, scene)
  drawPlayerBar(player, scene.narration)
  if (currentPanel() === 'gossip') drawPlayhead(scene.isPresent ? null : scene.atMs)
  if (currentPanel() === 'merkle') drawMerkle(walk, repair, walkPlayer)
}

export function connectTheater(): void {
  connectPlayerBar(activePlayer)
  requestAnimationFrame(drawFrame)
}
