# Alerts of weft. Every process is told apart by `namespace` and `pod` (or `instance`); each alert has a runbook and a test
# (tests/chart/test_alerts.py). Ratios have a floor of traffic, so that one request in a quiet night wakes nobody.
groups:
  - name: weft-metadata
    rules:
      - alert: WeftNoLeader
        expr: sum by (namespace) (weft_metadata_leader) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The metadata group has no leader
          description: Reports and changes wait. Routers and node daemons continue with their last known state.
          runbook_url: docs/runbooks/WeftNoLeader.md
      - alert: WeftQuorumAtRisk
        # Who takes part has applied what any member had two minutes ago. One that is cut off, or lost its disk, has not;
        # the former shows once the group applies anything.
        expr: |-
          count by (namespace) (
            weft_metadata_applied_index >= on (namespace) group_left max by (namespace) (weft_metadata_applied_index offset 2m)
          ) == floor(max by (namespace) (weft_metadata_voters) / 2) + 1
            and max by (namespace) (weft_metadata_voters) > 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The metadata group cannot lose another member
          description: 'Only {{ $value | printf "%.0f" }} members are up to date: if one more fails, there is no majority.'
          runbook_url: docs/runbooks/WeftQuorumAtRisk.md
      - alert: WeftMemberMissing
        expr: |-
          count by (namespace) (
            weft_metadata_applied_index >= on (namespace) group_left max by (namespace) (weft_metadata_applied_index offset 2m)
          ) < max by (namespace) (weft_metadata_voters)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member of the metadata group is missing
          description: '{{ $value | printf "%.0f" }} members are scraped and up to date, but the group has more voters.'
          runbook_url: docs/runbooks/WeftMemberMissing.md
      - alert: WeftMetricsAbsent
        expr: |-
          (count by (namespace) (last_over_time(weft_metadata_term[1d])) unless count by (namespace) (weft_metadata_term))
            or on () absent(weft_metadata_term)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No metadata member is scraped
          description: All members are down, or Prometheus does not find them. Until this is fixed, no other alert of the group can fire.
          runbook_url: docs/runbooks/WeftMetricsAbsent.md
      - alert: WeftLeaderFlapping
        # One member stops leading and another begins. Terms rise without a majority, too, when nobody comes to lead.
        expr: sum by (namespace) (changes(weft_metadata_leader[15m])) / 2 > 4
        labels: {severity: warning}
        annotations:
          summary: The metadata group changes its leader repeatedly
          description: 'Its leader was replaced {{ $value | printf "%.0f" }} times in 15 minutes.'
          runbook_url: docs/runbooks/WeftLeaderFlapping.md
      - alert: WeftLogSyncSlow
        expr: histogram_quantile(0.99, sum by (namespace, pod, instance, le) (rate(weft_metadata_log_sync_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A metadata member's disk is slow
          description: "The 99th percentile of log syncs is {{ $value | humanizeDuration }}. A slow leader is replaced."
          runbook_url: docs/runbooks/WeftLogSyncSlow.md
      - alert: WeftAppliedLag
        expr: weft_metadata_last_log_index - weft_metadata_applied_index > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A metadata member is falling behind
          description: '{{ $value | printf "%.0f" }} entries of its log are not applied.'
          runbook_url: docs/runbooks/WeftAppliedLag.md
      - alert: WeftReportsOverloaded
        expr: sum by (namespace) (rate(weft_metadata_reports_overloaded_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The metadata group refuses reports
          description: Node daemons send more reports than the group can process, so the index is outdated.
          runbook_url: docs/runbooks/WeftReportsOverloaded.md
      - alert: WeftDirectoryFull
        # A full one has room for a moment whenever a node evicts something.
        expr: max by (namespace) (weft_metadata_index_blocks / weft_metadata_index_blocks_max) > 0.99
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The directory is full
          description: "The directory has {{ $value | humanizePercentage }} of its maximum number of blocks. Routers cannot find new blocks. Upgrade all nodes, or raise blocks_max."
          runbook_url: docs/runbooks/WeftDirectoryFull.md
      - alert: WeftDirectorySparse
        expr: |-
          count by (namespace) (weft_node_listing_stride{tier="disk"} > 128 or weft_node_listing_stride{tier="host"} > 16
            or (weft_node_listing_stride{tier="disk"} > 64 and weft_node_blocks{tier="disk"} > ignoring (tier) group_left 128 * weft_node_listed_openings_max)
            or rate(weft_node_unlisted_value_blocks_total[10m]) > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The directory has room for too few of the blocks
          description: Short prompts or old values are not found at other nodes. Raise blocks_max of the metadata members.
          runbook_url: docs/runbooks/WeftDirectorySparse.md
  - name: weft-node
    rules:
      - alert: WeftAllNodesDown
        # Clients of the Redis port attach nothing.
        expr: |-
          (count by (namespace) (last_over_time(weft_node_memory_bytes[1d])) unless count by (namespace) (weft_node_memory_bytes))
            or (sum by (namespace) (weft_node_attached_engines) == 0
              unless sum by (namespace) (max_over_time(weft_node_resp_connections[1h])) > 0)
            or on () (absent(weft_node_memory_bytes) and on () weft_metadata_term)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No engine uses weft
          description: No node daemon is scraped, or no engine is attached to one. Engines compute all prompts themselves.
          runbook_url: docs/runbooks/WeftAllNodesDown.md
      - alert: WeftNodeExpired
        # It lasts while fewer nodes are up than within the day. One that restarts is not missing.
        expr: |-
          sum by (namespace) (increase(weft_metadata_expired_nodes_total[10m])) > 0
            or (sum by (namespace) (increase(weft_metadata_expired_nodes_total[1d])) > 0
              and max_over_time(count by (namespace) (weft_node_attached_engines)[10m:1m])
                < max_over_time(count by (namespace) (weft_node_attached_engines)[1d:5m]))
        labels: {severity: warning}
        annotations:
          summary: A node daemon stopped without leaving the cluster
          description: 'The leases of {{ $value | printf "%.0f" }} node daemons expired. Their blocks were removed from the index.'
          runbook_url: docs/runbooks/WeftNodeExpired.md
      - alert: WeftChecksumFailures
        # Those of a disk have an alert of their own.
        expr: increase(weft_node_checksum_failures_total{source!="disk"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Blocks are damaged
          description: '{{ $value | printf "%.0f" }} blocks did not match their checksums (source: {{ $labels.source }}). Memory or packets are being damaged.'
          runbook_url: docs/runbooks/WeftChecksumFailures.md
      - alert: WeftVerificationFailed
        # At once: an engine may be giving wrong responses.
        expr: weft_node_mismatched_engines > 0
        labels: {severity: critical}
        annotations:
          summary: Cached blocks differ from what an engine computes
          description: '{{ $value | printf "%.0f" }} engines at this node compute other KV than is cached. `weft doctor` shows who is at fault.'
          runbook_url: docs/runbooks/WeftVerificationFailed.md
      - alert: WeftBehindClears
        expr: weft_node_behind_clears_timestamp_seconds > 0 and time() - weft_node_behind_clears_timestamp_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: A host has lost its cache to clears that it had missed
          description: 'Its memory or one of its drives has missed more clears than the nodes keep, and has dropped all its blocks.'
          runbook_url: docs/runbooks/WeftBehindClears.md
      - alert: WeftNonFiniteKv
        expr: increase(weft_node_non_finite_blocks_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: An engine computes NaN or infinity
          description: '{{ $value | printf "%.0f" }} blocks with such numbers were not stored. A device may be faulty.'
          runbook_url: docs/runbooks/WeftNonFiniteKv.md
      - alert: WeftReplicasApart
        expr: count by (namespace, model) (count_values by (namespace, model) ("cache", weft_node_engine_cache_id)) > 1
        # Longer than most rollouts.
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Replicas of a model share no blocks
          description: 'The engines of {{ $labels.model }} have {{ $value | printf "%.0f" }} separate caches. `weft doctor` shows why.'
          runbook_url: docs/runbooks/WeftReplicasApart.md
      - alert: WeftConnectorOff
        # At once: a connector that has turned itself off stays off.
        expr: weft_node_off_engines > 0
        labels: {severity: warning}
        annotations:
          summary: An engine runs without weft
          description: 'The connectors of {{ $value | printf "%.0f" }} engines at this node have turned themselves off. `weft status` shows why.'
          runbook_url: docs/runbooks/WeftConnectorOff.md
      - alert: WeftPodsUnattached
        # A pod without a readiness probe is ready while its engine still loads the model.
        expr: max by (namespace) (weft_router_unattached_pods) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Labelled pods run without the cache
          description: 'In {{ $value | printf "%.0f" }} pods with weft, no engine has attached to a node daemon. `helm test` names them.'
          runbook_url: docs/runbooks/WeftPodsUnattached.md
      - alert: WeftStoresRefused
        expr: rate(weft_node_refused_blocks_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A node daemon has no free memory for new blocks
          description: '{{ $value | printf "%.2f" }} blocks per second are refused, since all slots are pinned, reserved or being evicted.'
          runbook_url: docs/runbooks/WeftStoresRefused.md
      - alert: WeftNotAdmitting
        expr: |-
          sum by (namespace) (rate(weft_node_loaded_blocks_total[15m])) > 1
            and sum by (namespace) (increase(weft_node_stored_blocks_total[15m])) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Engines load blocks, but store none
          description: 'Engines request {{ $value | printf "%.0f" }} blocks per second, but have stored none for 15 minutes.'
          runbook_url: docs/runbooks/WeftNotAdmitting.md
      - alert: WeftPhantomHits
        expr: |-
          sum by (namespace) (rate(weft_node_fetch_failures_total{reason="gone"}[10m]))
            / (sum by (namespace) (rate(weft_node_fetch_duration_seconds_count[10m])) > 0.1) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The index lists blocks that no longer exist
          description: "In {{ $value | humanizePercentage }} of the fetches, the peer does not have the listed blocks."
          runbook_url: docs/runbooks/WeftPhantomHits.md
      - alert: WeftPeerErrors
        # A peer that fails is asked twice a minute at most.
        expr: |-
          sum by (namespace, pod, instance) (rate(weft_node_fetch_failures_total{reason=~"peer|busy"}[15m]))
            / (sum by (namespace, pod, instance) (rate(weft_node_fetch_duration_seconds_count[15m])) > 0.01) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node daemon's fetches from peers fail
          description: "{{ $value | humanizePercentage }} of its fetches fail because a peer fails or is busy."
          runbook_url: docs/runbooks/WeftPeerErrors.md
      - alert: WeftFetchSlow
        expr: histogram_quantile(0.99, sum by (namespace, pod, instance, le) (rate(weft_node_fetch_duration_seconds_bucket[10m]))) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Fetches from peers are slow
          description: "The 99th percentile is {{ $value | humanizeDuration }}: computing the blocks may be faster."
          runbook_url: docs/runbooks/WeftFetchSlow.md
      - alert: WeftRailDown
        expr: >-
          max by (namespace, pod, instance) (weft_transport_rail_problems) > 0
          or sum by (namespace, pod, instance) (increase(weft_transport_rail_failures_total[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A node daemon cannot use one of its rails
          description: A network card or an RDMA port is missing, or does not reach a peer. Blocks take a slower way.
          runbook_url: docs/runbooks/WeftRailDown.md
      - alert: WeftDiskErrors
        expr: increase(weft_node_disk_errors_total[6h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The disk of a node daemon has errors
          description: '{{ $value | printf "%.0f" }} reads or writes failed in 6 hours. Blocks that cannot be read are computed again. If errors continue, the drive is no longer used.'
          runbook_url: docs/runbooks/WeftDiskErrors.md
      - alert: WeftDriveLost
        expr: sum by (namespace, pod, instance, drive) (weft_node_drive_phase{phase=~"aside|hangs"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node daemon does not use one of its drives
          description: "{{ $labels.drive }} has failed or hangs. Its blocks are fetched from other nodes or computed again."
          runbook_url: docs/runbooks/WeftDriveLost.md
      - alert: WeftDriveSlow
        expr: weft_node_drive_slowdown > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A drive of a node daemon is slow
          description: '{{ $labels.drive }} takes {{ $value | printf "%.0f" }} times as long as the others, and gets fewer blocks.'
          runbook_url: docs/runbooks/WeftDriveSlow.md
      - alert: WeftWriteBudgetSpent
        expr: weft_node_disk_write_balance < 0.1 and weft_node_disk_write_budget_bytes > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A node daemon has spent its budget of writes
          description: Blocks that leave its memory are lost, although they are likely to be requested again.
          runbook_url: docs/runbooks/WeftWriteBudgetSpent.md
      - alert: WeftTierLimited
        expr: weft_node_limit_reached > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A tier of a node daemon holds less than its size
          description: "The limit {{ $labels.limit }} is reached, so blocks are evicted early. `weft doctor` names the setting."
          runbook_url: docs/runbooks/WeftTierLimited.md
      - alert: WeftDiskCorrupt
        expr: sum by (namespace, pod, instance) (increase(weft_node_checksum_failures_total{source="disk"}[6h])) > 0
        labels: {severity: warning}
        annotations:
          summary: The disk of a node daemon returns damaged blocks
          description: '{{ $value | printf "%.0f" }} blocks did not match their checksums in 6 hours. They were not served.'
          runbook_url: docs/runbooks/WeftDiskCorrupt.md
      - alert: WeftObjectUnwritten
        expr: |-
          sum by (namespace, pod, instance) (increase(weft_node_object_blocks_total{outcome="unwritten"}[30m]))
            > sum by (namespace, pod, instance) (increase(weft_node_object_blocks_total{outcome="stored"}[30m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node daemon cannot write to the object store
          description: 'Writing {{ $value | printf "%.0f" }} blocks failed in 30 minutes, more than succeeded.'
          runbook_url: docs/runbooks/WeftObjectUnwritten.md
      - alert: WeftObjectPaused
        # Each time it is tried again, it is not paused for a moment.
        expr: avg_over_time(weft_node_object_paused[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A node daemon cannot read from the object store
          description: The bucket cannot be reached, or returns errors. Blocks that only the bucket has are computed again.
          runbook_url: docs/runbooks/WeftObjectPaused.md
      - alert: WeftIndexDiverged
        expr: sum by (namespace, pod, instance) (weft_node_divergence_blocks) > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The directory lists a node daemon's blocks wrongly
          description: 'For 15 minutes, the directory has had at least {{ $value | printf "%.0f" }} wrong or missing entries for this node. A full directory also causes this.'
          runbook_url: docs/runbooks/WeftIndexDiverged.md
  - name: weft-router
    rules:
      - alert: WeftNoRouters
        # Where there never was one, none is missing.
        expr: count by (namespace) (last_over_time(weft_router_endpoints[1d])) unless count by (namespace) (weft_router_endpoints)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No router is scraped
          description: Routers were running within the last day. Now they are down, or Prometheus does not find them.
          runbook_url: docs/runbooks/WeftNoRouters.md
      - alert: WeftNoEngines
        expr: sum by (namespace) (weft_router_endpoints{state=~"healthy|full|late|failing|faulty|unready"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Routers have no usable engine
          description: Every request is refused.
          runbook_url: docs/runbooks/WeftNoEngines.md
      - alert: WeftEnginesOut
        expr: max by (namespace) (weft_router_endpoints{state=~"failing|out|unheard|replaced"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: An engine fails
          description: '{{ $value | printf "%.0f" }} endpoints fail their requests or probes, or have not listed their models.'
          runbook_url: docs/runbooks/WeftEnginesOut.md
      - alert: WeftEnginesFewer
        # A node takes an engine off the list when it is gone, crashed or stopped: it is not out.
        expr: |-
          max by (namespace) (sum by (namespace, pod, instance) (weft_router_endpoints offset 1h))
            - max by (namespace) (sum by (namespace, pod, instance) (weft_router_endpoints)) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: There are fewer engines than an hour ago
          description: 'The routers know {{ $value | printf "%.0f" }} endpoints fewer. Unless engines were stopped on purpose, some have crashed.'
          runbook_url: docs/runbooks/WeftEnginesFewer.md
      - alert: WeftErrorRatio
        # By model, since the engines of one may all fail while another has most of the requests; and over all.
        expr: |-
          sum by (namespace, model) (rate(weft_router_requests_total{outcome=~"failed|broken"}[5m]))
            / (sum by (namespace, model) (rate(weft_router_requests_total[5m])) > 0.1) > 0.2
          or on (namespace) sum by (namespace) (rate(weft_router_requests_total{outcome=~"failed|broken"}[5m]))
            / (sum by (namespace) (rate(weft_router_requests_total[5m])) > 0.1) > 0.2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Requests fail
          description: "{{ $value | humanizePercentage }} of the requests{{ with $labels.model }} for {{ . }}{{ end }} get no answer, or an incomplete one."
          runbook_url: docs/runbooks/WeftErrorRatio.md
      - alert: WeftRequestsRefused
        # A tenant that meets its own `tokens_per_second` is as it should be.
        expr: |-
          (sum by (namespace) (rate(weft_router_requests_total{outcome="refused"}[5m]))
            - sum by (namespace) (rate(weft_router_admission_refused_total{reason="rate"}[5m])))
            / (sum by (namespace) (rate(weft_router_requests_total[5m])) > 0.1) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Routers refuse requests
          description: "{{ $value | humanizePercentage }} of the requests are refused with 429 or 503."
          runbook_url: docs/runbooks/WeftRequestsRefused.md
      - alert: WeftDecisionSlow
        expr: |-
          histogram_quantile(0.99, sum by (namespace, pod, instance, le) (rate(weft_router_decision_seconds_bucket[5m]))) > 0.05
            and sum by (namespace, pod, instance) (rate(weft_router_decision_seconds_count[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Routing decisions are slow
          description: "The 99th percentile is {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/WeftDecisionSlow.md
      - alert: WeftHitRatioLow
        expr: |-
          (
            sum by (namespace) (rate(weft_node_prefill_tokens_total{source!="computed"}[30m]))
              / (sum by (namespace) (rate(weft_node_prefill_tokens_total[30m])) > 1000)
            or sum by (namespace) (rate(weft_router_prefill_tokens_total{source!="computed"}[30m]))
              / (sum by (namespace) (rate(weft_router_prefill_tokens_total[30m])) > 1000)
          ) < 0.1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The hit rate is low
          description: "{{ $value | humanizePercentage }} of the prompt tokens came from a cache."
          runbook_url: docs/runbooks/WeftHitRatioLow.md
      - alert: WeftHitRatioDrop
        expr: |-
          (
            sum by (namespace) (rate(weft_node_prefill_tokens_total{source!="computed"}[1h]))
              / (sum by (namespace) (rate(weft_node_prefill_tokens_total[1h])) > 1000)
            or sum by (namespace) (rate(weft_router_prefill_tokens_total{source!="computed"}[1h]))
              / (sum by (namespace) (rate(weft_router_prefill_tokens_total[1h])) > 1000)
          ) < 0.5 * (
            sum by (namespace) (rate(weft_node_prefill_tokens_total{source!="computed"}[1h] offset 1d))
              / (sum by (namespace) (rate(weft_node_prefill_tokens_total[1h] offset 1d)) > 1000)
            or sum by (namespace) (rate(weft_router_prefill_tokens_total{source!="computed"}[1h] offset 1d))
              / (sum by (namespace) (rate(weft_router_prefill_tokens_total[1h] offset 1d)) > 1000)
          )
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The hit rate has halved since yesterday
          description: "{{ $value | humanizePercentage }} of the prompt tokens came from a cache."
          runbook_url: docs/runbooks/WeftHitRatioDrop.md
  - name: weft-fabric
    rules:
      - alert: WeftPeersRefused
        expr: sum by (namespace, pod, instance, reason) (increase(weft_transport_refused_peers_total[10m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Connections to a fabric port are refused
          description: '{{ $value | printf "%.0f" }} connections were refused in 10 minutes: {{ $labels.reason }}.'
          runbook_url: docs/runbooks/WeftPeersRefused.md
      - alert: WeftRenewalFails
        expr: rate(weft_transport_certificate_renewals_total{outcome="failed"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A process cannot use its new certificate
          description: It continues to use the old one until that expires.
          runbook_url: docs/runbooks/WeftRenewalFails.md
      - alert: WeftCertificateEnds
        expr: min by (namespace, pod, instance) (weft_transport_certificate_end_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A process's certificate expires within a week
          description: "It expires in {{ $value | humanizeDuration }}. After that, all peers refuse the process."
          runbook_url: docs/runbooks/WeftCertificateEnds.md
      - alert: WeftIndexStale
        # Nodes may be in another namespace than the group; a group in the same one is theirs.
        expr: |-
          changes(weft_follower_log_index[2m]) == 0
            unless on (namespace) sum by (namespace) (rate(weft_metadata_applied_entries_total[2m])) <= 1
            and on () sum(rate(weft_metadata_applied_entries_total[2m])) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A router or node daemon gets no updates of the index
          description: Its copy of the index is outdated, so routers send requests to engines that no longer have the blocks.
          runbook_url: docs/runbooks/WeftIndexStale.md
      - alert: WeftIndexFull
        expr: rate(weft_follower_evicted_blocks_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A router has no room for the whole index
          description: It forgets where blocks are that it has not matched recently. Raise its index_bytes.
          runbook_url: docs/runbooks/WeftIndexFull.md
