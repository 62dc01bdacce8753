"""Texts in the form that Go prints, since docker users see them. Imports nothing of swarmd."""
