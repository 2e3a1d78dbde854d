import { NO_DELAY } from '../../ts/common/round-trips.ts'
import { after, performance } from '../../ts/common/timers.ts'
import { PeerView, type PeerViewHost } from '../../ts/members/peer-view.ts'

/** A view that receives no reports of blocked event loops. By default, all members answer its probes. */
export const viewWithoutReports = (probe: PeerViewHost['probe'] = async () => true): PeerView =>
  new PeerView({
    roundTrips: NO_DELAY,
    now: () => performance.now(),
    later: (ms, act) => void after(ms, act).unref(),
    readInput: async () => {},
    check: () => 0,
    read: () => undefined,
    addFeatures: () => {},
    probe,
    probeDirectly: probe,
  })
