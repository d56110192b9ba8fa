# requirements.lock has no name that Dependabot recognizes. .github/workflows/lock.yaml updates it.
version: 2
updates:
  - package-ecosystem: pip
    directory: /
    versioning-strategy: increase-if-necessary
    schedule:
      interval: weekly
  - package-ecosystem: docker
    directory: /
    schedule:
      interval: weekly
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/tools]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
