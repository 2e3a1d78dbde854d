import type { Panel, View } from '../model.js'
import { connectControls, drawControls } from './controls.js'
import { drawDetection } from './detection-panel.js'
import { byId } from './dom.js'
import { drawGossip } from './gossip-panel.js'
import { drawLog } from './log.js'
import { connectOpening } from './opening.js'
import { drawPartition } from './partition-panel.js'
import { connectSettings, drawSettings } from './settings-form.js'
import { drawStories } from './story-bar.js'
import { connectTabs, currentPanel } from './tabs.js'
import { connectTheater, loadRepair, loadSpread, loadWalk, redrawStage, showCluster } from './theater.js'
import { drawTraffic } from './traffic-panel.js'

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
