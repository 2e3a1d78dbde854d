import type { View } from '../model.js'
import { connectControls, drawControls } from './controls.js'
import { drawDetection } from './detection-panel.js'
import { byId } from './dom.js'
import { drawGossip } from './gossip-panel.js'
import { drawLog } from './log.js'
import { drawPartition } from './partition-panel.js'
import { connectSettings, drawSettings } from './settings-form.js'
import { drawStage } from './stage.js'
import { drawStories } from './story-bar.js'
import { connectTabs } from './tabs.js'
import { drawTraffic } from './traffic-panel.js'

/** Each function replaces its part of the page, which keeps no history of its own. */
const DRAW: { [Field in keyof View]: (value: View[Field]) => void } = {
  stories: drawStories,
  settings: drawSettings,
  cluster(cluster) {
    drawStage(cluster)
    drawControls(cluster)
  },
  gossip: drawGossip,
  detection: drawDetection,
  partition: drawPartition,
  traffic: drawTraffic,
  log: drawLog,
}

connectControls()
connectSettings()
connectTabs()

const events = new EventSource('events')
for (const [field, draw] of Object.entries(DRAW))
  events.addEventListener(field, ({ data }) => draw(JSON.parse(data)))
for (const type of ['open', 'error']) {
  events.addEventListener(type, () => {
    byId('offline').hidden = type === 'open'
    document.body.classList.toggle('is-offline', type === 'error')
  })
}
