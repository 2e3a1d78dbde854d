# Alerts for hearsay. Targets with the same `job`, `namespace` and `cluster` labels count as one cluster.
# If one job scrapes several clusters, add a `cluster` label in your scrape configuration.
groups:
  - name: hearsay
    rules:
      - alert: HearsaySplit
        # Halves of equal size have equal views, but fewer members than Prometheus reaches.
        expr: >-
          (
            count by (job, namespace, cluster) (hearsay_members{liveness="alive"})
            > max by (job, namespace, cluster) (hearsay_members{liveness="alive"})
            or max by (job, namespace, cluster) (hearsay_members{liveness="alive"})
          )
          - min by (job, namespace, cluster) (hearsay_members{liveness="alive"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Members of {{ or $labels.cluster $labels.job }} disagree on who is alive
          description: The smallest view is missing {{ $value }} members, which indicates a network partition.
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#split-brain
      - alert: HearsayUnhealthy
        expr: hearsay_healthy == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not healthy"
          description: "To see why, run: hearsay health --http {{ $labels.instance }}"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes
      - alert: HearsayNoQuorum
        expr: >-
          max by (job, namespace, cluster, code) (
            hearsay_problems{code=~"no-lock-quorum|locks-not-bootstrapped"}
          ) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Members of {{ or $labels.cluster $labels.job }} have no quorum, so their locks and updates fail
          description: "Restore the network or the seeds first. For the missing voters and the next step, run: hearsay health"
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#no-lock-is-granted
      - alert: HearsayUpdatesWaiting
        expr: >-
          max by (job, namespace, cluster, code) (
            hearsay_problems{code=~"updates-waiting|update-value-missing|state-incomplete"}
          ) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Atomic updates in {{ or $labels.cluster $labels.job }} wait for data that no live member has
          description: "Start the missing members with their storage. For details, run: hearsay health"
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#updates-wait-after-a-restart
      - alert: HearsaySplitBrain
        expr: >-
          max by (job, namespace, cluster, code) (
            hearsay_problems{code=~"lock-groups-merged|exit-refuted"}
          ) > 0
        labels:
          severity: critical
        annotations:
          summary: A lock in {{ or $labels.cluster $labels.job }} may have had two holders
          description: "Check the data that locks and updates protect. Members report {{ $labels.code }} for only ten minutes."
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/quorum.html#split-brain
      - alert: HearsayProblem
        # Covers every code that the three alerts above do not.
        expr: >-
          max by (job, namespace, cluster, code) (
            hearsay_problems{code!~"no-lock-quorum|locks-not-bootstrapped|updates-waiting|update-value-missing|state-incomplete|lock-groups-merged|exit-refuted"}
          ) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Members of {{ or $labels.cluster $labels.job }} report {{ $labels.code }}
          description: "For the cause and the remedy, run: hearsay health"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes
      - alert: HearsayMembersDied
        expr: increase(hearsay_deaths_total[10m]) > 0
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.instance }} has seen members die"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes
      - alert: HearsayFlapping
        expr: increase(hearsay_revivals_total[30m]) > 3
        labels:
          severity: warning
        annotations:
          summary: Members of {{ $labels.instance }} die and come back
          description: Likely causes are overloaded machines, packet loss, or a connection that is blocked in one direction.
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#running-members-are-declared-dead
      - alert: HearsayLeaderFails
        expr: increase(hearsay_failures_total{kind="leader"}[10m]) > 3
        labels:
          severity: warning
        annotations:
          summary: The leader of {{ $labels.name }} on {{ $labels.instance }} fails repeatedly
          description: "Its work is not being done. To see the last error, run: hearsay health --http {{ $labels.instance }}"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes
      - alert: HearsayNoLeader
        # Work that returns is elected again after a second, so one scrape without a leader is normal.
        expr: sum by (job, namespace, cluster, task) (max_over_time(hearsay_leader{task!=""}[2m])) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No member of {{ or $labels.cluster $labels.job }} leads {{ $labels.task }}
          description: The candidates have no quorum, none matches the filter, or the work exits immediately.
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#no-lock-is-granted
      - alert: HearsayKeysWithoutWorker
        # Keys are without a worker for a moment whenever they move. A partitioned member does not see the
        # workers of the other side, so the best view counts.
        expr: min by (job, namespace, cluster, space, name) (hearsay_job_unassigned_keys) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} keys of the job {{ $labels.name }} have no worker"
          description: "A function fails or ignores its signal, or there is no quorum. To see the keys, run: hearsay jobs"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/metrics.html#jobs-and-rosters
      - alert: HearsayJobVanished
        # A job has no series once its workers have left or been replaced. If you have removed the job, this ends within an hour.
        expr: >-
          max by (job, namespace, cluster, space, name) (last_over_time(hearsay_job_keys[1h])) > 0
          unless max by (job, namespace, cluster, space, name) (hearsay_job_workers) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: No member of {{ or $labels.cluster $labels.job }} works for the job {{ $labels.name }} any more
          description: All its workers have stopped, so none of its keys runs.
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/metrics.html#jobs-and-rosters
      - alert: HearsayRosterMemberMissing
        expr: max by (job, namespace, cluster, roster, roster_member) (hearsay_roster_member_missing) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The roster {{ $labels.roster }} is missing {{ $labels.roster_member }}
          description: "Its keys have one copy fewer. Restart it under its name, or remove it. For details, run: hearsay rosters"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/metrics.html#jobs-and-rosters
      - alert: HearsayRosterChangeStuck
        # A copy may take long, but that of a missing member makes no progress. Raise the hour for large stores.
        expr: >-
          max by (job, namespace, cluster, roster) (hearsay_roster_member_filling * hearsay_roster_member_missing) > 0
          or (
            min by (job, namespace, cluster, roster) (min_over_time(hearsay_roster_change_pending[1h])) > 0
            and max by (job, namespace, cluster, roster) (hearsay_roster_change_pending offset 1h) > 0
            and max by (job, namespace, cluster, roster) (hearsay_roster_change_pending) > 0
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The change of the roster {{ $labels.roster }} waits for a missing member, or for over an hour
          description: "To see whom it waits for, run: hearsay rosters"
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/metrics.html#jobs-and-rosters
      - alert: HearsayLocksLost
        expr: increase(hearsay_locks_lost_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost a lock that it held"
          description: The process was paused, blocked or partitioned for longer than its lease. Search its log for "lock lost".
          runbook_url: https://hearsay-gossip.github.io/hearsay/guides/locks.html#pitfalls
      - alert: HearsayLockWaitsSlow
        expr: >-
          histogram_quantile(0.9, sum by (job, namespace, cluster, le) (rate(hearsay_lock_wait_seconds_bucket[5m]))) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: One in ten calls of lock in {{ or $labels.cluster $labels.job }} waits for over 5 s
          description: A lock is contended or held for long, or voters are missing.
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/on-call.html#locks
      - alert: HearsayRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, cluster, topic, le) (rate(hearsay_request_duration_seconds_bucket[5m]))) > 2.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The p99 latency of requests for {{ $labels.topic }} is over 2.5 s, half of the default timeout
          runbook_url: https://hearsay-gossip.github.io/hearsay/guides/rpc.html#load-balancing
      - alert: HearsayResponderFails
        expr: increase(hearsay_failures_total{kind="responder"}[10m]) > 60
        labels:
          severity: warning
        annotations:
          summary: The responder of {{ $labels.name }} on {{ $labels.instance }} fails repeatedly
          description: "Callers get an error. To see the last one, run: hearsay health --http {{ $labels.instance }}"
          runbook_url: https://hearsay-gossip.github.io/hearsay/guides/rpc.html#handle-errors
      - alert: HearsayWrongKey
        expr: rate(hearsay_dropped_total{cause="unauthentic"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} receives packets that none of its keys can decrypt"
          description: "The sender missed a key rotation, or is not a member. Run: hearsay keys list --http {{ $labels.instance }}"
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#packets-are-dropped
      - alert: HearsayClockOff
        expr: abs(hearsay_clock_offset_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off
          description: Conflicting writes are resolved by timestamp, so clock skew can let an older write win.
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes
      - alert: HearsayBacklog
        expr: hearsay_backlog_age_seconds > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} writes faster than its bandwidth limit allows"
          description: Raise bandwidth.bytesPerSecondMax, or write less.
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#writes-are-missing-or-late
      - alert: HearsayStoreFull
        expr: hearsay_store_full == 1
        labels:
          severity: critical
        annotations:
          summary: The shared state of {{ $labels.instance }} is full and rejects new keys
          runbook_url: https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#the-state-is-full
      - alert: HearsayEventLoopBlocked
        expr: rate(hearsay_js_blocked_seconds_total[5m]) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The event loop of {{ $labels.instance }} is blocked a fifth of the time
          runbook_url: https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes
