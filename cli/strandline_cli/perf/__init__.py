"""`strandline perf`: writes and reads a load on any Kafka cluster, and measures its latency.

A *trial* sends records at one rate for a fixed time.

    latencies   a histogram
    trial       runs one trial on given clients, and judges it
    search      chooses the rates of several trials, to find the highest that keeps a latency
    clients     librdkafka's producers and consumer
    topic       creates and removes the topic of a run
    report      the results as text and as JSON
"""
