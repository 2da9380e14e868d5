# Builds the site, and publishes that of the main branch on GitHub Pages.
name: site

on:
  push:
    branches: [main]
  pull_request:

permissions: {}

concurrency: site-${{ github.ref }}

jobs:
  build:
    name: build
    runs-on: ubuntu-26.04
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: scripts/site
        env:
          SITE_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site

  publish:
    name: publish
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-26.04
    environment: github-pages
    permissions:
      id-token: write # identifies the workflow to GitHub Pages
      pages: write # replaces the site
    steps:
      - uses: actions/deploy-pages@v5
