# Proposes the newest versions of the dependencies and tools once a week.
# It needs the repository setting "Allow GitHub Actions to create and approve pull requests".
name: lock
on:
  schedule:
    - cron: "43 4 * * 1"
  workflow_dispatch:
permissions: {}

jobs:
  update:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write # the branch
      pull-requests: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: pipx install uv && make lock OPTIONS=--upgrade
      - uses: peter-evans/create-pull-request@v7
        with:
          branch: update-lock
          add-paths: requirements*.lock,constraints.txt
          commit-message: Update the pinned dependencies
          title: Update the pinned dependencies
          body: A pull request that a workflow opens starts no checks. Close and reopen it to run them.
