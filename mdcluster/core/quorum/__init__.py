"""Election of the writer and counting of votes, including those of a witness or a dead peer."""
