import { ClusterCounters } from '../../ts/counters/counters.ts'

const { foldIfDue } = ClusterCounters.prototype

/**
 * Turns off the background folds of this test file's counters. They start at a random time, take a lock and write
 * entries, which a test that counts entries cannot predict.
 */
export function stopBackgroundFolds(): void {
  ClusterCounters.prototype.foldIfDue = async () => {}
}

/** Runs the fold that {@link stopBackgroundFolds} has turned off. */
export const fold = (set: ClusterCounters): Promise<void> => foldIfDue.call(set)
