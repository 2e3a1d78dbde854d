// The cheap part of `npm run test:system -- mqtt`.
import { mqtt5Test } from '../integrations/mqtt-brokers.ts'
import { startOnHearsay } from './mqtt/brokers.ts'
import { play, WITH_CRASH, WITHOUT_FAULTS } from './mqtt/scenarios.ts'

mqtt5Test(
  'with default options, MQTT 5 sessions and wills follow their clients across three processes and a crash',
  async (t) => {
    await using brokers = await startOnHearsay()
    for (const scenarios of [WITHOUT_FAULTS, WITH_CRASH]) {
      await Promise.all(
        Object.entries(scenarios).map((entry) => t.notThrowsAsync(play(brokers, entry), entry[0])),
      )
    }
  },
)
