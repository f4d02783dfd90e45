"""Each story prepares hosts, names the sections to type there, and makes the events of the guides' comments happen."""
