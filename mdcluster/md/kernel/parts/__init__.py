"""The parts from which `KernelArray` is composed."""
