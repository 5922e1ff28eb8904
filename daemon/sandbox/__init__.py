"""`mdclusterd --sandbox`: a local three-node cluster on image files."""
