# Save this as .github/workflows/deploy.yml, in a repository that has the stack in the directory shop.
name: Deploy
on:
  push:
    branches: [main]
permissions:
  contents: read
concurrency: deploy
jobs:
  deploy:
    # A runner that has luciactl, and reaches the controller.
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v5
      - run: luciactl stack deploy shop --label env=prod --yes
        env:
          LUCIACTL_KEY: ${{ secrets.LUCIACTL_KEY }}
