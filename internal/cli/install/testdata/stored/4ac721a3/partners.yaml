partner:
- shop
