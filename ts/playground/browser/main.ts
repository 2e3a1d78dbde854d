import type { Panel, View } from '../model.ts'
import { connectControls, drawControls } from './controls.ts'
import { drawDetection } from './detection-panel.ts'
import { byId } from './dom.ts'
import { drawGossip } from './gossip-panel.ts'
import { drawLog } from './log.ts'
import { connectOpening } from './opening.ts'
import { drawPartition } from './partition-panel.ts'
import { connectSettings, drawSettings } from './settings-form.ts'
import { drawStories } from './story-bar.ts'
import { connectTabs, currentPanel } from './tabs.ts'
import { connectTheater, loadRepair, loadSpread, loadWalk, redrawStage, showCluster } from './theater.ts'
import { drawTraffic } from './traffic-panel.ts'

/** How to draw each panel with the latest data. Only the open one is drawn, because only it has a width. */
const panels = new Map<Panel, () => void>()

function setPanel(panel: Panel, draw: () => void): void {
  panels.set(panel, draw)
  if (panel === currentPanel()) draw()
}

function redraw(): void {
  panels.get(currentPanel())?.()
  redrawStage()
}

/** Each function replaces its part of the page. */
const DRAW: { [Field in keyof View]: (value: View[Field]) => void } = {
  stories: drawStories,
  settings: drawSettings,
  cluster(cluster) {
    showCluster(cluster)
    drawControls(cluster)
  },
  gossip(gossip) {
    loadSpread(gossip.latest)
    setPanel('gossip', () => drawGossip(gossip))
  },
  detection: (detection) => setPanel('detection', () => drawDetection(detection)),
  partition(partition) {
    loadRepair(partition.repair)
    setPanel('partition', () => drawPartition(partition))
  },
  walk: loadWalk,
  traffic: (traffic) => setPanel('traffic', () => drawTraffic(traffic)),
  log: drawLog,
}

connectControls()
connectSettings()
connectTabs(redraw)
connectTheater()
connectOpening()
addEventListener('resize', redraw)

const events = new EventSource('events')
for (const [field, draw] of Object.entries(DRAW))
  events.addEventListener(field, ({ data }) => draw(JSON.parse(data)))
for (const type of ['open', 'error']) {
  events.addEventListener(type, () => {
    byId('offline').hidden = type === 'open'
    document.body.classList.toggle('is-offline', type === 'error')
  })
}
