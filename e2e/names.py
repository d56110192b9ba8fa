"""Names of the operator's namespace and Deployment."""

SYSTEM = "strandline-system"
DEPLOYMENT = "strandline-operator"
# The tests delete these namespaces. The last four are those of the docs and examples.
TEST_NAMESPACES = (
    "strandline-autoscaling",
    "strandline-drill-source",
    "strandline-drills",
    "strandline-e2e",
    "strandline-gateway",
    "strandline-mirror",
    "strandline-mistakes",
    "strandline-partial",
    "strandline-pods",
    "strandline-previous",
    "strandline-recovery",
    "strandline-revisions",
    "strandline-smallest",
    "strandline-staging",
    "strandline-suspension",
    "strandline-transfers",
    "shop",
    "shop-restored",
    "billing",
    "kafka",
)
