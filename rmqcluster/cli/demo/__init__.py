"""The commands' work on the demo, and their older spellings `rmqcluster demo VERB`."""
