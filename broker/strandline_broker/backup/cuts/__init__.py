"""What restore points and tails share: taking a *cut*, which is a consistent end for each partition of the cluster.

| module | runs on | job |
|---|---|---|
| `attempt` | the writer | sends the steps of one cut to all leaders, and collects their responses |
| `lags` | the writer | decides where a partition ends that the cut cannot cover |
| `messages`, `links` | every broker | encode the steps, and carry them |
| `frozen` | each leader | keeps its partitions' records in place, and notes their ends |
| `pieces` | each leader | reads and verifies the batches up to those ends |

See docs/design/backup.md#restore-points.
"""
