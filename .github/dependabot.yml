# .github/workflows/lock.yaml updates the generated files, requirements*.lock and constraints.txt.
version: 2
updates:
  - package-ecosystem: pip
    directory: /
    exclude-paths: [constraints.txt]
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
